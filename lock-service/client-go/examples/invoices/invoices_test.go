package invoices

import (
	"context"
	"errors"
	"testing"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
)

// sendInvoices is the code under test.
func sendInvoices(client *palisade.Client, send func()) error {
	return client.WithLock(context.Background(), "invoices", func(context.Context, *palisade.Lock) error {
		send()
		return nil
	}, palisade.Wait(0))
}

func TestSendInvoicesSkipsAHeldLock(t *testing.T) {
	cluster := palisadetest.NewFakeCluster(t)
	cluster.Hold("invoices")
	if err := sendInvoices(cluster.Client(), t.Fail); !errors.Is(err, palisade.ErrHeld) {
		t.Error(err)
	}
}

func TestSendInvoicesReportsALoss(t *testing.T) {
	cluster := palisadetest.NewFakeCluster(t)
	if err := sendInvoices(cluster.Client(), func() { cluster.Lose("invoices") }); !errors.Is(err, palisade.ErrLost) {
		t.Error(err)
	}
}

func TestSendInvoicesWithARealNode(t *testing.T) {
	if err := sendInvoices(palisadetest.NewTestNode(t).Client(), func() {}); err != nil {
		t.Error(err)
	}
}
