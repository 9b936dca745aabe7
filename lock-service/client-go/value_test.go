package palisade_test

import (
	"errors"
	"fmt"
	"net/http"
	"testing"

	palisade "example.invalid/palisade/lock-service/client-go"
)

func TestSetValueWaitsForTheCallBeforeIt(t *testing.T) {
	mayAnswer := make(chan struct{})
	s := nodes(t, 1, nil)
	s.serve = func(got received) (int, string) {
		if got.path != "/v1/update" {
			return http.StatusOK, longJSON
		}
		if got.body["value"] == "old" {
			<-mayAnswer
		}
		return http.StatusOK, fmt.Sprintf(`{"lock":"a","position":"%d.0"}`, positions.Add(1))
	}
	lock := take(t, patientClient(t, s), "a")
	results := make(chan error)
	for i, value := range []string{"old", "new"} {
		go func(value string) { results <- lock.SetValue(background, value) }(value)
		eventually(t, "the old value is sent once more", func() bool { return len(s.to("/v1/update")) > i })
	}
	close(mayAnswer)
	if first, second := <-results, <-results; first != nil || second != nil {
		t.Fatal(first, second)
	}
	sent := s.to("/v1/update")
	if sent[1].body["value"] != "old" || sent[len(sent)-1].body["value"] != "new" {
		t.Error(sent)
	}
	unlock(t, lock)
	if err := lock.SetValue(background, "late"); !errors.Is(err, palisade.ErrLost) || len(s.to("/v1/update")) > len(sent) {
		t.Error(err)
	}
}
