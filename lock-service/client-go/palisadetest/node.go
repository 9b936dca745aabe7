package palisadetest

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

const (
	startTime = time.Minute
	stopTime  = 10 * time.Second
)

// ready matches the output of a node that serves requests, and captures its address.
var ready = regexp.MustCompile(`(?ms)^\s*n1\s+(http://\S+).*^ready`)

// TestNode is a real cluster of one node.
type TestNode struct {
	// Endpoint is the node's address, such as http://127.0.0.1:41234.
	Endpoint string

	t testing.TB
}

// NewTestNode starts a node, and waits until it is ready. It runs the program that the environment variable PALISADED
// names, or else palisaded from the PATH. At the end of the test, the node is stopped and its data is deleted.
func NewTestNode(t testing.TB) *TestNode {
	t.Helper()
	folder := t.TempDir()
	output, err := os.Create(filepath.Join(folder, "output"))
	if err != nil {
		t.Fatal("palisadetest: ", err)
	}
	defer output.Close()
	command := nodeCommand(filepath.Join(folder, "data"))
	command.Stdout, command.Stderr = output, output
	// The node stops when this pipe is closed, so also if the test is killed.
	input, err := command.StdinPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		t.Fatalf("palisadetest: cannot start a node: %v; put palisaded on the PATH, or set PALISADED to its path", err)
	}
	ended := make(chan struct{})
	go func() {
		_ = command.Wait() // The status is in command.ProcessState.
		close(ended)
	}()
	t.Cleanup(func() {
		input.Close()
		defer time.AfterFunc(stopTime, func() { _ = command.Process.Kill() }).Stop()
		<-ended
	})

	timeout := time.NewTimer(startTime)
	defer timeout.Stop()
	for failure := ""; ; {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ended:
			failure = "ended (" + command.ProcessState.String() + ")"
		case <-timeout.C:
			failure = "was not ready after " + startTime.String()
		}
		printed, err := os.ReadFile(output.Name())
		if err != nil {
			t.Fatal("palisadetest: ", err)
		}
		if failure != "" {
			t.Fatalf("palisadetest: %s %s. Its output:\n%s", command.Path, failure, printed)
		}
		if match := ready.FindSubmatch(printed); match != nil {
			return &TestNode{Endpoint: string(match[1]), t: t}
		}
	}
}

func nodeCommand(data string) *exec.Cmd {
	program := os.Getenv("PALISADED")
	if program == "" {
		program = "palisaded"
	}
	command := exec.Command(program, "dev", "--nodes", "1", "--http-port", "0", "--stop-with-stdin", "--data", data)
	command.Env = []string{}
	for _, variable := range os.Environ() {
		if !strings.HasPrefix(variable, "PALISADE_") {
			command.Env = append(command.Env, variable)
		}
	}
	return command
}

// Config returns the configuration for a client of the node. You can add to it, for example an Observer.
func (n *TestNode) Config() palisade.Config { return palisade.Config{Endpoints: []string{n.Endpoint}} }

// Client returns a new client, which is closed at the end of the test.
func (n *TestNode) Client() *palisade.Client {
	n.t.Helper()
	return newClient(n.t, n.Config())
}
