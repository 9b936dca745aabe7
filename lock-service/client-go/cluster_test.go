package palisade_test

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

const patience = palisade.Patience

// With this TTL, a client learns of a forced release within 4 s, and a busy machine loses no lock.
const shortTTL = 12 * time.Second

var palisaded = func() string {
	if program := os.Getenv("PALISADED"); program != "" {
		return program
	}
	return "palisaded"
}()

var eventually = palisade.Eventually

// freePorts returns ports that outgoing connections do not use, so they stay free until the nodes listen.
func freePorts(t testing.TB, count int) []int {
	t.Helper()
	found := make(map[int]bool)
	var ports []int
	random := rand.New(rand.NewSource(time.Now().UnixNano()))
	for len(ports) < count {
		port := 10_000 + random.Intn(22_000)
		probe, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil || found[port] {
			if err == nil {
				probe.Close()
			}
			continue
		}
		probe.Close()
		found[port] = true
		ports = append(ports, port)
	}
	return ports
}

// cluster is a set of palisaded processes, which end when the test process ends.
type cluster struct {
	folder string
	urls   []string
	nodes  []*exec.Cmd
}

var (
	shared     *cluster
	sharedOnce sync.Once
)

// sharedCluster returns the cluster that tests share if they do not disturb it.
func sharedCluster(t testing.TB) *cluster {
	sharedOnce.Do(func() { shared = startCluster(t, os.MkdirTemp) })
	if shared == nil {
		t.Fatal("the cluster did not start")
	}
	return shared
}

// ownCluster starts a cluster that ends with the test.
func ownCluster(t testing.TB) *cluster {
	c := startCluster(t, func(string, string) (string, error) { return t.TempDir(), nil })
	t.Cleanup(c.stop)
	return c
}

func startCluster(t testing.TB, makeFolder func(string, string) (string, error)) *cluster {
	t.Helper()
	folder, err := makeFolder("", "palisade-go-")
	if err != nil {
		t.Fatal(err)
	}
	ports := freePorts(t, 6)
	var peers []string
	for _, port := range ports[3:] {
		peers = append(peers, fmt.Sprintf("127.0.0.1:%d", port))
	}
	c := &cluster{folder: folder}
	for number, port := range ports[:3] {
		address := fmt.Sprintf("127.0.0.1:%d", port)
		c.urls = append(c.urls, "http://"+address)
		name := fmt.Sprintf("n%d", number)
		c.nodes = append(c.nodes, startNode(t, filepath.Join(folder, name+".log"),
			"--name", name, "--data-dir", filepath.Join(folder, name), "--listen-http", address,
			"--listen-peer", peers[number], "--initial-peers", strings.Join(peers, ",")))
	}
	for _, url := range c.urls {
		eventually(t, url+" is ready", func() bool { return get(url+"/readyz", nil) })
	}
	return c
}

// startNode starts a node that ends with this process.
func startNode(t testing.TB, log string, arguments ...string) *exec.Cmd {
	t.Helper()
	file, err := os.Create(log)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	// The election timeout is so long that a busy machine causes no election.
	serve := []string{"serve", "--stop-with-stdin", "--election-timeout-ms", "2000"}
	node := exec.Command(palisaded, append(serve, arguments...)...)
	node.Stdout, node.Stderr = file, file
	for _, variable := range os.Environ() {
		if !strings.HasPrefix(variable, "PALISADE_") {
			node.Env = append(node.Env, variable)
		}
	}
	if _, err := node.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := node.Start(); err != nil {
		t.Fatalf("set PALISADED to the program palisaded: %v", err)
	}
	return node
}

func (c *cluster) stop() {
	for _, node := range c.nodes {
		kill(node)
	}
}

func kill(process *exec.Cmd) {
	_ = process.Process.Kill()
	_ = process.Wait()
}

// leader returns the number of the node that leads.
func (c *cluster) leader(t testing.TB) int {
	t.Helper()
	var view struct{ Leader *struct{ Name string } }
	eventually(t, "the cluster has a leader", func() bool {
		return get(c.urls[0]+"/v1/cluster", &view) && view.Leader != nil
	})
	var number int
	if _, err := fmt.Sscanf(view.Leader.Name, "n%d", &number); err != nil {
		t.Fatal(err)
	}
	return number
}

// view says who holds a lock and who waits for it.
type view struct {
	Holders []struct {
		LeaseID string `json:"lease_id"`
	}
	Queue []struct{}
}

func (c *cluster) view(t testing.TB, name string) (v view) {
	t.Helper()
	eventually(t, "the lock can be read", func() bool { return get(c.urls[0]+"/v1/locks?name="+name, &v) })
	return v
}

// endLease ends the lease of a lock's holder at once, as an administrator does.
func (c *cluster) endLease(t testing.TB, name string) {
	t.Helper()
	body := fmt.Sprintf(`{"lease_id":%q,"now":true}`, c.view(t, name).Holders[0].LeaseID)
	answer, err := http.Post(c.urls[0]+"/v1/leases/revoke", "application/json", strings.NewReader(body))
	if err != nil || answer.StatusCode != http.StatusOK {
		t.Fatal(answer, err)
	}
	answer.Body.Close()
}

// get reads JSON, with a client that is not the one under test.
func get(url string, into any) bool {
	answer, err := http.Get(url)
	if err != nil {
		return false
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	return err == nil && answer.StatusCode == http.StatusOK && (into == nil || json.Unmarshal(text, into) == nil)
}
