package main

import (
	"context"
	"strings"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/pkg/transport"
)

// acquire waits for the lock with a new client, which shares no connections.
func acquire(name string) (waitForLoss func(), err error) {
	tls, err := transport.TLSInfo{TrustedCAFile: *ca}.ClientConfig()
	if err != nil {
		return nil, err
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(*endpoints, ","),
		TLS:       tls,
		// Without keepalives, the client never leaves a frozen node. gRPC allows no shorter interval.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
	})
	if err != nil {
		return nil, err
	}
	session, err := concurrency.NewSession(client, concurrency.WithTTL(int(ttl.Seconds())))
	if err != nil {
		return nil, err
	}
	return func() {
		<-session.Done()
		client.Close()
	}, concurrency.NewMutex(session, name).Lock(context.Background())
}
