package palisade

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"time"
)

const (
	// The connection counts as lost if no data arrives for this long. Nodes send a heartbeat every 10 s.
	longestSilence    = 15 * time.Second
	longestWatchPause = 5 * time.Second
)

// Event is something that happened to a lock. The HTTP API's reference explains the fields.
type Event struct {
	// Type is "queued", "granted", "wait_ended", "released", "expired", "forced" or "updated".
	Type  string
	Lock  string
	Owner string
	Mode  string
	Token int64
	// Reason says why the wait or the hold ended.
	Reason string
	// Position identifies the event. Use it as Events.After to continue after this event.
	Position string
}

// Events says what to watch: one lock, or all locks whose names begin with Prefix.
type Events struct {
	Lock   string
	Prefix string
	// After is the position of an earlier event. The watch continues after that event. If After is empty, the watch
	// reports only new events.
	After string
}

// Watch returns the events, each once and in order. It continues through outages, until ctx ends or the cluster refuses
// the watch. For example, the cluster refuses if it no longer has the events after a position. The last item is the
// error that ended the watch.
//
//	for event, err := range client.Watch(ctx, palisade.Events{Lock: "orders"}) {
func (c *Client) Watch(ctx context.Context, events Events) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		query := url.Values{"prefix": {events.Prefix}}
		if events.Lock != "" {
			query = url.Values{"lock": {events.Lock}}
		}
		if events.After != "" {
			query.Set("after", events.After)
		}
		var token rejections
		since := now()
		for limit := 2 * firstPause; ; limit = min(2*limit, longestWatchPause) {
			stopped, err := c.stream(ctx, query, &token, func(event Event) bool {
				limit = firstPause
				return yield(event, nil)
			})
			if stopped {
				return
			}
			if err == nil && ctx.Err() == nil && c.isClosedSince(since) {
				err = &Error{kind: ErrUnavailable, detail: "the watch has lost its connection, and the client was closed"}
			}
			if err == nil {
				err = sleep(ctx, rand.N(limit))
			}
			if err != nil {
				yield(Event{}, err)
				return
			}
		}
	}
}

// stream reads events from one node. It stores the latest position in query, so that the next call continues there.
// stopped is true if yield returned false. If stopped is false and err is nil, the caller should try another node.
func (c *Client) stream(ctx context.Context, query url.Values, token *rejections, yield func(Event) bool) (stopped bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(attemptTime, cancel)
	defer silence.Stop()
	n := c.nodes[c.nextNode(make([]bool, len(c.nodes)))]
	defer func() {
		if !stopped && err == nil {
			n.recordFailure()
			c.noteFailure(now())
		}
	}()
	bearer := c.bearer.current()
	response, _, err := c.open(ctx, n, "/v1/events?"+query.Encode(), nil, attemptTime, bearer)
	if err != nil {
		return false, nil
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		problem, err := read(response)
		if err != nil || problem.Code == "" {
			return false, nil
		}
		return false, c.fatalWatchError(problem, token, bearer)
	}
	c.accepted.Store(true)
	lines := bufio.NewScanner(response.Body)
	lines.Buffer(nil, longestReply)
	fields := make(map[string]string)
	for lines.Scan() {
		silence.Reset(longestSilence)
		name, value, _ := strings.Cut(lines.Text(), ":")
		if name != "" {
			fields[name] = strings.TrimPrefix(value, " ")
			continue
		}
		data, found := fields["data"]
		if value != "" || !found {
			continue // a comment
		}
		if position := fields["id"]; position != "" {
			query.Set("after", position)
		}
		switch fields["event"] {
		case "heartbeat":
			c.noteServed()
			*token = rejections{}
		case "problem":
			var problem reply
			if err := json.Unmarshal([]byte(data), &problem); err != nil {
				return false, errors.New("the node closed the stream with a problem that cannot be read")
			}
			return false, c.fatalWatchError(&problem, token, bearer)
		default:
			c.noteServed()
			*token = rejections{}
			var event Event
			if json.Unmarshal([]byte(data), &event) == nil && !yield(event) {
				return true, nil
			}
		}
		fields = make(map[string]string)
	}
	return false, nil
}

// fatalWatchError returns the error that ends a watch. It returns nil if another node, or the same node later, may
// continue the watch.
func (c *Client) fatalWatchError(problem *reply, token *rejections, bearer string) error {
	if problem.Retryable || problem.Code == "unauthenticated" && c.mayAccept(token, bearer) {
		return nil
	}
	return refused(problem, false)
}
