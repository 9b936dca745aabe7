package palisade

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// storedClusters is the file that `palisade login` writes.
type storedClusters struct {
	Current  string
	Clusters map[string]storedCluster
}

type storedCluster struct {
	Endpoints []string
	CA        string
	Token     string
}

// login is what a client takes from a saved login, beyond the fields of Config.
type login struct {
	endpoints []endpoint
	// The PEM text of its CA. It is nil if the client uses another CA, or none.
	ca []byte
}

// fillFromEnvironment completes a Config that has no Endpoints. It uses the environment variables, or else the cluster
// that `palisade login` stored. docs/reference/clients.md has the rules, which are the same in all languages.
func (c *Config) fillFromEnvironment() (saved login, err error) {
	endpoints := strings.TrimFunc(readVariable("ENDPOINTS"), isAroundEndpoint)
	name, err := readName("CLUSTER")
	if err != nil {
		return saved, err
	}
	file, stored, err := readClusters()
	if err != nil {
		return saved, err
	}
	names := slices.Sorted(maps.Keys(stored.Clusters))
	if endpoints == "" && name == "" {
		name = stored.Current
	}
	cluster, found := stored.Clusters[name]
	switch {
	case name != "" && !found:
		return saved, fmt.Errorf("there is no cluster %q in %s; `palisade login` has stored %q", name, file, names)
	case name != "" && endpoints != "" && !cluster.hasEndpoints(endpoints):
		return saved, errors.New("PALISADE_CLUSTER and PALISADE_ENDPOINTS name different clusters; set one of them")
	case name == "" && endpoints == "":
		return saved, errors.New("no endpoints: name the cluster's nodes, set PALISADE_ENDPOINTS, or run `palisade login`")
	case name == "":
		// A stored access token only goes to the cluster for which it was stored.
		for _, name := range names {
			if known := stored.Clusters[name]; known.hasEndpoints(endpoints) {
				cluster = known
				break
			}
		}
	}
	c.Endpoints = cluster.Endpoints
	if endpoints != "" {
		c.Endpoints = []string{endpoints}
	}
	if c.Token == "" && c.TokenFile == "" {
		if c.TokenFile, err = readName("TOKEN_FILE"); err != nil {
			return saved, err
		}
		if c.TokenFile == "" {
			c.Token = cmp.Or(readVariable("TOKEN"), cluster.Token)
		}
	}
	if c.CA == "" {
		if c.CA, err = readName("CA"); err != nil {
			return saved, err
		}
	}
	if c.CA == "" && cluster.CA != "" {
		c.CA, saved.ca = file, []byte(cluster.CA)
	}
	if cluster.Endpoints != nil {
		saved.endpoints, err = parseEndpoints(cluster.Endpoints)
	}
	return saved, err
}

func readVariable(name string) string { return trimPadding(os.Getenv("PALISADE_" + name)) }

// readName reads a variable that names a file or a cluster. Its error leaves out the value, which may be a secret.
func readName(variable string) (string, error) {
	name := readVariable(variable)
	if isQuoted(name) {
		return "", fmt.Errorf("write PALISADE_%s without quotes", variable)
	}
	return name, nil
}

// readClusters reads the file of `palisade login`. A missing or unreadable file is not an error, because many services
// run with the home directory of another user.
func readClusters() (file string, stored storedClusters, err error) {
	folder := os.Getenv("XDG_CONFIG_HOME")
	if !filepath.IsAbs(folder) {
		folder = filepath.Join(os.Getenv("HOME"), ".config")
	}
	file = filepath.Join(folder, "palisade", "clusters.json")
	text, err := readText(file)
	if errors.Is(err, errNotUTF8) && filepath.IsAbs(file) {
		return file, stored, fmt.Errorf("%s %w", file, err)
	}
	if err != nil || !filepath.IsAbs(file) {
		return file, stored, nil
	}
	err = json.Unmarshal(text, &stored)
	for _, cluster := range stored.Clusters {
		if len(cluster.Endpoints) == 0 {
			err = errors.New("a cluster has no endpoints")
		}
	}
	if err != nil { // Replace the error, because its text could quote the access token.
		err = fmt.Errorf("%s is corrupt: remove it, and run `palisade login` again", file)
	}
	return file, stored, err
}

// hasEndpoints reports whether all these endpoints belong to the cluster.
func (s *storedCluster) hasEndpoints(endpoints string) bool {
	given, err := parseEndpoints([]string{endpoints})
	known, _ := parseEndpoints(s.Endpoints)
	for _, e := range given {
		if _, isFound := e.findIn(known); !isFound {
			return false
		}
	}
	return err == nil
}
