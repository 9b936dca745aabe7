package palisade_test

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"testing"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// leaseRecorder is a transport that collects the secrets of leases.
type leaseRecorder struct{ record func(secret string) }

func (l leaseRecorder) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.GetBody != nil {
		var fields struct{ Lease string }
		if body, err := request.GetBody(); err == nil && json.NewDecoder(body).Decode(&fields) == nil && fields.Lease != "" {
			l.record(fields.Lease)
		}
	}
	return http.DefaultTransport.RoundTrip(request)
}

// printed formats a pointer and its target in many ways. fmt calls no methods of unexported fields.
func printed(pointer any, inUnexportedField bool) string {
	var text strings.Builder
	for _, value := range []any{pointer, reflect.ValueOf(pointer).Elem().Interface()} {
		forms := []any{value, []any{value}, map[string]any{"key": value}, &struct{ Field any }{value}}
		if inUnexportedField {
			forms = append(forms, struct{ field any }{value})
		}
		for _, form := range forms {
			for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x"} {
				fmt.Fprintf(&text, verb+"\n", form)
			}
		}
	}
	return text.String()
}

func TestAPrintedConfigShowsItsSettingsButNoSecret(t *testing.T) {
	config := palisade.Config{
		Endpoints: []string{"http://n1:7101"}, Token: "hunter2", Proxy: "http://user:hunter2@proxy:3128",
		Headers: http.Header{"X-Key": {"hunter2"}},
	}
	if text := printed(&config, false); strings.Contains(text, "hunter2") {
		t.Error(text)
	}
	for _, setting := range []string{"Endpoints:[http://n1:7101", "proxy:3128", "X-Key"} {
		if text := fmt.Sprintf("%+v", config); !strings.Contains(text, setting) {
			t.Error(setting, text)
		}
	}
	if config.Headers.Get("X-Key") != "hunter2" {
		t.Error("printing has changed the Config")
	}
}

func TestCredentialsInAnEndpointAreNotShown(t *testing.T) {
	for _, endpoint := range []string{"http://me:hunter2,x@a", "http://me:hunter2?x@a", "a?token=hunter2", "a?token=x@hunter2"} {
		config := palisade.Config{Endpoints: strings.Split(endpoint, ",")}
		if _, err := palisade.New(config); err == nil || strings.Contains(fmt.Sprint(config, err), "hunter2") {
			t.Error(config, err)
		}
	}
}

type appConfig struct{ palisade.Config }

func (appConfig) String() string { return "mine" }

func TestAStructThatEmbedsAConfigKeepsItsOwnString(t *testing.T) {
	if text := fmt.Sprint(appConfig{}); text != "mine" {
		t.Error(text)
	}
}

func TestPrintedClientsLocksAndErrorsShowNoSecret(t *testing.T) {
	var secrets sync.Map
	config := startNode(t).config()
	config.Token, config.Headers = "hunter2", http.Header{"X-Key": {"hunter2"}}
	secrets.Store(config.Token, true)
	// fmt reads fields without their mutexes, so this client stays idle.
	text := printed(newClient(t, config), true)

	config.HTTPClient = &http.Client{Transport: leaseRecorder{func(secret string) { secrets.Store(secret, true) }}}
	c := newClient(t, config)
	lock := take(t, c, "a")
	_, held := c.TryLock(background, "a")
	_, rejected := c.TryLock(background, "b", palisade.Permits(2, 1))
	text += printed(lock, true) + printed(lock.Context(), true) + printed(held, true) + printed(rejected, true)
	unlock(t, lock)
	text += printed(lock.Check(), true)
	count := 0
	secrets.Range(func(key, _ any) bool {
		count++
		if secret := key.(string); strings.Contains(text, secret) || strings.Contains(text, hex.EncodeToString([]byte(secret))) {
			t.Error("the output contains", secret)
		}
		return true
	})
	if count != 4 {
		t.Error("expected an access token and three leases, got", count)
	}
}
