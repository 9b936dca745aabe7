// cirello's pglock, on one server from Debian's package postgresql.
package main

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"cirello.io/pglock"
)

const lease = 2 * time.Second

// PostgreSQL refuses to run as root. In a user namespace it is somebody else, who owns the same files.
const server = `for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done
[ "$(id -u)" != 0 ] || as_user='unshare --map-user=1'
if [ ! -e "$3/PG_VERSION" ]; then
	$as_user initdb -D "$3" -U postgres -A trust --no-sync
	echo 'CREATE TABLE locks (name text PRIMARY KEY, record_version_number bigint, data bytea, owner text);
		CREATE SEQUENCE locks_rvn;' | $as_user postgres --single -F -D "$3" postgres
fi
exec $as_user postgres -F -h "$1" -p "$2" -D "$3" -k '' -N 500`

func main() {
	Serve(Library[*pglock.Client, *pglock.Lock]{
		Features: []string{"wait", "auto-renew"},
		FixedTTL: lease,
		Server:   func(host, port, data string) []string { return []string{"sh", "-ec", server, "sh", host, port, data} },
		Connect: func(address string) (*pglock.Client, error) {
			db, err := sql.Open("postgres", "postgres://postgres@"+address+"?sslmode=disable")
			if err != nil {
				return nil, err
			}
			return pglock.New(db, pglock.WithLeaseDuration(lease), pglock.WithHeartbeatFrequency(lease/4))
		},
		Acquire: func(ctx context.Context, client *pglock.Client, request Request) (*pglock.Lock, error) {
			options := []pglock.LockOption{pglock.WithCustomHeartbeatContext(context.Background())}
			if request.Wait == 0 {
				options, request.Wait = append(options, pglock.FailIfLocked()), lease
			}
			ctx, cancel := context.WithTimeout(ctx, request.Wait)
			defer cancel()
			lock, err := client.AcquireContext(ctx, request.Name, options...)
			if errors.Is(err, pglock.ErrNotAcquired) {
				err = ErrBusy
			}
			return lock, err
		},
		Release: func(_ context.Context, lock *pglock.Lock) error { return lock.Close() },
		IsHeld:  func(_ context.Context, lock *pglock.Lock) (bool, error) { return !lock.IsReleased(), nil },
	})
}
