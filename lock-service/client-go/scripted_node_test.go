package palisade_test

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

const (
	leaseJSON = `{"ttl_ms":15000,"renew_after_ms":5000}`
	grantJSON = `{"ttl_ms":15000,"renew_after_ms":5000,"granted":true}`
	// A grant that needs no renewal during a test.
	longJSON = `{"ttl_ms":3600000,"renew_after_ms":1200000,"granted":true}`
)

// received is a request that a scripted node got.
type received struct {
	path string
	body map[string]any
}

// script is a fake node that answers with a status and a text. For the status 0, it closes the connection.
type script struct {
	urls   []string
	mutex  sync.Mutex
	all    []received
	answer func(received) (int, string)
	// If this function is set, it is called first for every request.
	observe func(*http.Request)
}

func startScript(t *testing.T, answer func(received) (int, string)) *script {
	s := &script{answer: answer}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		got := received{path: r.URL.Path}
		text, _ := io.ReadAll(r.Body)
		_ = json.Unmarshal(text, &got.body)
		if s.observe != nil {
			s.observe(r)
		}
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.all = append(s.all, got)
		status, body := s.answer(got)
		if status == 0 {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(status)
		_, _ = io.WriteString(w, complete(got, body))
	}))
	t.Cleanup(server.Close)
	s.urls = []string{server.URL}
	return s
}

var positions atomic.Int64

// complete adds to an answer with a TTL the fields that a node derives from the request, unless the script has set them.
func complete(got received, text string) string {
	if secrets, isBatch := got.body["leases"].([]any); isBatch && strings.Contains(text, "ttl_ms") {
		var results []string
		for _, secret := range secrets {
			renewal := complete(received{path: got.path, body: map[string]any{"lease": secret}}, text)
			results = append(results, with(renewal, `"renewal":`+renewal))
		}
		return fmt.Sprintf(`{"leases":[%s],"position":"%d.0"}`, strings.Join(results, ","), positions.Add(1))
	}
	var answer map[string]any
	secret, _ := got.body["lease"].(string)
	if json.Unmarshal([]byte(text), &answer) != nil || answer["ttl_ms"] == nil || secret == "" {
		return text
	}
	bytes, _ := hex.DecodeString(secret)
	id := sha256.Sum256(bytes)
	fields := map[string]any{
		"lease_id": hex.EncodeToString(id[:16]), "remaining_ms": answer["ttl_ms"], "position": fmt.Sprint(positions.Add(1), ".0"),
	}
	switch got.path {
	case "/v1/acquire":
		var locks []any
		for _, lock := range got.body["locks"].([]any) {
			locks = append(locks, map[string]any{"lock": lock.(map[string]any)["name"], "token": 7})
		}
		fields["lease"], fields["request_id"], fields["locks"] = secret, got.body["request_id"], locks
	case "/v1/renew":
		fields["holds"] = []any{map[string]any{"lock": "a", "token": 7}}
	case "/v1/cancel":
		fields["result"] = "cancelled"
	case "/v1/leases/revoke":
		fields["was_live"] = true
	}
	maps.Copy(fields, answer)
	completed, _ := json.Marshal(fields)
	return string(completed)
}

// to returns the requests that were sent to a path.
func (s *script) to(path string) (found []received) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, got := range s.all {
		if got.path == path {
			found = append(found, got)
		}
	}
	return found
}

func newClient(t testing.TB, config palisade.Config) *palisade.Client {
	t.Helper()
	client, err := palisade.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

const stillWaitingJSON = `{"code":"still_waiting","granted":false}`

// with adds fields to an answer, or replaces them.
func with(answer, fields string) string { return strings.TrimSuffix(answer, "}") + "," + fields + "}" }

// inTurn starts a node that gives these answers, and then repeats the last.
func inTurn(t *testing.T, answers ...string) *script {
	return startScript(t, func(received) (int, string) {
		answer := answers[0]
		if len(answers) > 1 {
			answers = answers[1:]
		}
		return http.StatusOK, answer
	})
}

func patientClient(t *testing.T, s *script) *palisade.Client {
	return newClient(t, palisade.Config{Endpoints: s.urls, Timeout: patience})
}

// loss waits until the lock is lost, and returns why.
func loss(t *testing.T, lock *palisade.Lock) string {
	t.Helper()
	select {
	case <-lock.Context().Done():
		return lock.Check().Error()
	case <-time.After(patience / 4):
		t.Error("the lock is still held")
		return ""
	}
}
