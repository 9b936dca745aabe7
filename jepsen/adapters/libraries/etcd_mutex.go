// etcd's concurrency.Mutex, with a session for each acquire, on one server from Debian's package etcd-server.
package main

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

type lock struct {
	*concurrency.Session
	*concurrency.Mutex
}

func main() {
	Serve(Library[*clientv3.Client, lock]{
		Features: []string{"wait", "auto-renew"},
		FixedTTL: 2 * time.Second,
		Server: func(host, port, directory string) []string {
			url := "http://" + host + ":" + port
			return []string{"etcd", "--data-dir", directory, "--listen-client-urls", url, "--advertise-client-urls", url,
				"--listen-peer-urls", "http://" + host + ":0"}
		},
		Connect: clientv3.NewFromURL,
		Acquire: func(ctx context.Context, client *clientv3.Client, request Request) (lock, error) {
			session, err := concurrency.NewSession(client, concurrency.WithTTL(int(request.TTL.Seconds())))
			if err != nil {
				return lock{}, err
			}
			// Version 3.3 has no TryLock.
			ctx, cancel := context.WithTimeout(ctx, max(request.Wait, 250*time.Millisecond))
			defer cancel()
			mutex := concurrency.NewMutex(session, request.Name)
			// Once the session is closed, the acquire cannot take effect.
			if err = mutex.Lock(ctx); err != nil && session.Close() == nil {
				err = ErrBusy
			}
			return lock{session, mutex}, err
		},
		Release: func(ctx context.Context, held lock) error { return errors.Join(held.Unlock(ctx), held.Close()) },
		IsHeld: func(_ context.Context, held lock) (bool, error) {
			select {
			case <-held.Done():
				return false, nil
			default:
				return true, nil
			}
		},
	})
}
