// Command worker writes reports on request: POST /reports/NAME. Run as many workers as you like, on any machines. Only
// one worker at a time writes a given report.
//
//	PALISADE_ENDPOINTS=http://127.0.0.1:7101,http://127.0.0.1:7102 go run . &
//	curl -X POST localhost:8080/reports/sales
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

type worker struct {
	locks   *palisade.Client
	reports *table
}

func (w *worker) ServeHTTP(answer http.ResponseWriter, request *http.Request) {
	name := strings.TrimPrefix(request.URL.Path, "/reports/")
	if request.Method != http.MethodPost || name == "" {
		http.Error(answer, "expected POST /reports/NAME", http.StatusBadRequest)
		return
	}
	err := w.locks.WithLock(request.Context(), "reports/"+name, func(ctx context.Context, lock *palisade.Lock) error {
		text, err := compute(ctx, name)
		if err != nil {
			return err
		}
		return w.reports.save(name, text, lock.Token())
	}, palisade.Wait(5*time.Second))
	switch {
	case err == nil:
		fmt.Fprintln(answer, "written")
	case errors.Is(err, palisade.ErrHeld):
		http.Error(answer, "another worker is writing this report", http.StatusConflict)
	default:
		log.Print(name, ": ", err)
		http.Error(answer, "the report was not written; try again", http.StatusServiceUnavailable)
	}
}

// compute is the work. It stops when its context ends, which means that the lock was lost or the HTTP client has
// disconnected.
func compute(ctx context.Context, name string) (string, error) {
	select {
	case <-time.After(100 * time.Millisecond):
		return "all about " + name, nil
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

// table simulates a database table. Its save method stands for this statement, which must change one row:
//
//	UPDATE reports SET text = $1, fence = $2 WHERE name = $3 AND fence <= $2
type table struct {
	mutex sync.Mutex
	rows  map[string]row
}

type row struct {
	text  string
	fence int64
}

var errStale = errors.New("a later holder of the lock has been here")

func (t *table) save(name, text string, fence int64) error {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if fence < t.rows[name].fence {
		return errStale
	}
	t.rows[name] = row{text, fence}
	return nil
}

func main() {
	locks, err := palisade.New(palisade.Config{
		Endpoints: []string{os.Getenv("PALISADE_ENDPOINTS")},
		TokenFile: os.Getenv("PALISADE_TOKEN_FILE"),
		Log:       log.Print,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close()
	server := &http.Server{
		Addr:              "127.0.0.1:8080",
		Handler:           &worker{locks, &table{rows: make(map[string]row)}},
		ReadHeaderTimeout: 5 * time.Second,
	}
	stop, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	go func() {
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			log.Print(err)
			cancel()
		}
	}()
	<-stop.Done()
	// Requests that are running finish their work, and unlock.
	if err := server.Shutdown(context.Background()); err != nil {
		log.Print(err)
	}
}
