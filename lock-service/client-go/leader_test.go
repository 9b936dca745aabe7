package palisade_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	palisade "example.invalid/palisade/lock-service/client-go"
)

func TestCloseEndsTheSearchForTheLeader(t *testing.T) {
	checks := make(chan *http.Request, 10)
	own := transport(func(r *http.Request) (*http.Response, error) {
		if r.URL.Path == "/healthz" {
			checks <- r
			<-r.Context().Done()
			return nil, r.Context().Err()
		}
		response := httptest.NewRecorder()
		response.Header().Set("Palisade-Leader", "0000000000000002")
		answerView(response, r)
		return response.Result(), nil
	})
	c := newClient(t, palisade.Config{Endpoints: []string{"127.0.0.1:1,127.0.0.1:2"}, HTTPClient: &http.Client{Transport: own}})
	eventually(t, "it looks for the leader", func() bool {
		_, err := c.Holders(background, "a")
		return err == nil && len(checks) > 0
	})
	c.Close()
	if (<-checks).Context().Err() == nil {
		t.Error("the health check still runs")
	}
}
