// Package faulttable runs tables of tests: each request that a client sends, in each
// situation, with each fault. The packages txnsession and shareconsumer say what they
// expect; the faults of the network are those of faultnet, and the error codes those of
// the retry table in internal/kafka/transport.
package faulttable

import (
	"fmt"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// Cell is one test of a table.
type Cell struct {
	Key      kmsg.Key // of the request that the fault is for
	Scenario string   // the situation in which a client sends it
	Fault    string
	Run      func(*testing.T)
}

// Run runs the cells as subtests, up to concurrency at a time, because they mostly wait.
func Run(t *testing.T, concurrency int, cells []Cell) {
	t.Helper()
	slots := make(chan struct{}, concurrency)
	var running sync.WaitGroup
	for _, c := range cells {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			t.Run(fmt.Sprintf("%s/%s/%s", KeyName(c.Key), c.Scenario, c.Fault), c.Run)
		})
	}
	running.Wait()
}

// KeyName returns the name of a request key, including draft keys.
func KeyName(key kmsg.Key) string {
	for _, draft := range []wire.Proof{wire.TxnHeartbeatProof, wire.TxnShareAcksProof} {
		for name, k := range draft.Keys {
			if kmsg.Key(k) == key {
				return name
			}
		}
	}
	return key.Name()
}

// Response is an error code that a broker may return.
type Response struct {
	Code int16
	Row  transport.Row // the code's row in the retry table
}

// UnknownCode is a code that no client knows.
const UnknownCode = 9999

// Responses returns a response for each row of a request's retry table. The catch-all row
// gets two: a code that Kafka defines, and UnknownCode.
func Responses(key kmsg.Key) []Response {
	var responses []Response
	listed := make(map[int16]bool)
	var rest transport.Row
	for _, row := range transport.Rows() {
		switch {
		case row.Key != int16(key):
		case row.Rest:
			rest = row
		default:
			listed[row.Code] = true
			responses = append(responses, Response{row.Code, row})
		}
	}
	if !rest.Rest {
		return responses
	}
	for _, e := range []*kerr.Error{kerr.InvalidReplicationFactor, kerr.InvalidPartitions} {
		if !listed[e.Code] {
			responses = append(responses, Response{e.Code, rest})
			break
		}
	}
	return append(responses, Response{UnknownCode, rest})
}

// CodeName returns Kafka's name for an error code.
func CodeName(code int16) string {
	if e := kerr.TypedErrorForCode(code); e != nil && e.Code == code {
		return e.Message
	}
	return fmt.Sprintf("code %d", code)
}

// CodeError returns the error that a client returns for a code.
func CodeError(code int16) error {
	if err := kerr.ErrorForCode(code); err != nil {
		return err
	}
	return kerr.UnknownServerError
}
