package palisade

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// input is a row of a table in tests/support/inputs. These tables list the forms in which people save and type settings.
type input struct {
	Case, Text, Error, Secret string
	Where                     []string
	Base64                    []byte
	Result                    json.RawMessage
}

// forEachInput calls use for each row of the table that applies to the place named by where. use gets the input, and
// returns the value that the client reads from it, or nil if nothing was given.
func forEachInput(t *testing.T, table, where string, use func(t *testing.T, text string) (any, error)) {
	text, err := os.ReadFile(filepath.Join("../../tests/support/inputs", table+".json"))
	if err != nil {
		t.Fatal(err)
	}
	var rows []input
	if err := json.Unmarshal(text, &rows); err != nil {
		t.Fatal(err)
	}
	for _, row := range rows {
		if row.Where != nil && !strings.Contains(strings.Join(row.Where, " "), where) {
			continue
		}
		t.Run(table+"/"+where+"/"+row.Case, func(t *testing.T) {
			result, err := use(t, row.Text+string(row.Base64))
			found, _ := json.Marshal(result)
			var expected any
			_ = json.Unmarshal(row.Result, &expected)
			wanted, _ := json.Marshal(expected)
			switch {
			case row.Error == "" && (err != nil || string(found) != string(wanted)):
				t.Errorf("%s, %v; expected %s", found, err, wanted)
			case row.Error != "" && (err == nil || !strings.Contains(err.Error(), row.Error)):
				t.Errorf("%s, %v; expected an error with %q", found, err, row.Error)
			case row.Secret != "" && strings.Contains(err.Error(), row.Secret):
				t.Errorf("the message has a secret: %v", err)
			}
		})
	}
}

func save(t *testing.T, name, text string) string {
	file := filepath.Join(t.TempDir(), name)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// urls returns nil if no endpoints were given.
func (c *Client) urls() (urls []string) {
	for _, node := range c.nodes {
		urls = append(urls, node.url)
	}
	return urls
}

func TestInputsAreReadAsPeopleSaveAndTypeThem(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	accessToken := func(c *Client, err error) (any, error) {
		if err != nil || c.bearer.current() == "" {
			return nil, err
		}
		return c.bearer.current(), nil
	}
	forEachInput(t, "access-tokens", "file", func(t *testing.T, text string) (any, error) {
		return accessToken(New(Config{Endpoints: []string{"a"}, TokenFile: save(t, "file", text)}))
	})
	forEachInput(t, "access-tokens", "variable", func(t *testing.T, text string) (any, error) {
		t.Setenv("PALISADE_ENDPOINTS", "a")
		t.Setenv("PALISADE_TOKEN", text)
		return accessToken(New(Config{}))
	})
	forEachInput(t, "endpoints", "program", func(_ *testing.T, text string) (any, error) {
		c, err := New(Config{Endpoints: []string{text}})
		if err != nil {
			return nil, err
		}
		return c.urls(), nil
	})
	forEachInput(t, "endpoints", "variable", func(t *testing.T, text string) (any, error) {
		t.Setenv("PALISADE_ENDPOINTS", text)
		c, err := New(Config{})
		if err != nil && strings.Contains(err.Error(), "palisade login") {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		return c.urls(), nil
	})
	forEachInput(t, "ca-files", "", func(t *testing.T, text string) (any, error) {
		file := save(t, "file", text)
		if _, err := New(Config{Endpoints: []string{"a"}, CA: file}); err != nil {
			return nil, err
		}
		read, err := readText(file)
		if err != nil {
			return nil, err
		}
		certificates, err := parseCertificates(read)
		return len(certificates), err
	})
	forEachInput(t, "file-names", "variable", func(t *testing.T, text string) (any, error) {
		file := save(t, "file", "sesame")
		t.Setenv("PALISADE_ENDPOINTS", "a")
		t.Setenv("PALISADE_TOKEN_FILE", strings.ReplaceAll(text, "FILE", file))
		c, err := New(Config{})
		if err != nil || c.bearer.file == "" {
			return nil, err
		}
		return strings.ReplaceAll(c.bearer.file, file, "FILE"), nil
	})
	forEachInput(t, "clusters-files", "", func(t *testing.T, text string) (any, error) {
		t.Setenv("XDG_CONFIG_HOME", filepath.Dir(filepath.Dir(save(t, "palisade/clusters.json", text))))
		c, err := New(Config{})
		if err != nil && strings.Contains(err.Error(), "no endpoints") {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		return map[string]any{"endpoints": c.urls(), "token": c.bearer.current()}, nil
	})
}

func TestNewRefusesFilesWithoutAnEnd(t *testing.T) {
	endpoints := []string{"https://127.0.0.1:1"}
	for _, config := range []Config{{Endpoints: endpoints, CA: "/dev/zero"}, {Endpoints: endpoints, TokenFile: "/dev/zero"}} {
		if _, err := New(config); err == nil || !strings.Contains(err.Error(), "longer than 16 MiB") {
			t.Errorf("%+v: %v", config, err)
		}
	}
}
