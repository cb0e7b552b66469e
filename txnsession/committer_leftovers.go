package txnsession

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// Leftover is an open transaction that [Committer.Leftovers] found.
//
// Its PreparedTxn is never equal to the one that Prepare returned, by == or as text: it has
// no witness, and always has a start time. To keep saved transactions out of a cleanup,
// compare transactional IDs. List the leftovers first, and read the store afterward:
//
//	left = slices.DeleteFunc(left, func(l txnsession.Leftover) bool {
//		return slices.ContainsFunc(saved, func(p txnsession.PreparedTxn) bool {
//			return p.TransactionalID == l.TransactionalID
//		})
//	})
//	err = committer.AbortLeftovers(ctx, left).FirstErr()
type Leftover struct {
	PreparedTxn
	// State is the coordinator's name for the transaction's state,
	// "Ongoing".
	State string
	// Timeout is how long the transaction may stay open from its start. For
	// a two-phase transaction it is the largest possible value.
	Timeout time.Duration
	// Partitions are the partitions that belong to the transaction.
	Partitions map[string][]int32
}

// String returns a human-readable, one-line description. To store it, use the text form
// of its PreparedTxn.
func (l Leftover) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s", printableID(l.TransactionalID), l.State)
	if l.StartMillis > 0 {
		fmt.Fprintf(&b, " since %s", time.UnixMilli(l.StartMillis).UTC().Format(time.RFC3339))
	}
	fmt.Fprintf(&b, ", timeout %v, producer %s, partitions", l.Timeout, l.PreparedState())
	for _, topic := range slices.Sorted(maps.Keys(l.Partitions)) {
		fmt.Fprintf(&b, " %s%v", topic, l.Partitions[topic])
	}
	if len(l.Partitions) == 0 {
		b.WriteString(" none")
	}
	return b.String()
}

// leftoverJSON is a Leftover as JSON. Prepared fully identifies it; the fields from
// TransactionalID to StartMillis repeat it for readability.
type leftoverJSON struct {
	Prepared        PreparedTxn        `json:"prepared"`
	TransactionalID string             `json:"transactional_id"`
	ProducerID      int64              `json:"producer_id"`
	ProducerEpoch   int16              `json:"producer_epoch"`
	StartMillis     int64              `json:"start_millis"`
	State           string             `json:"state"`
	TimeoutMillis   int64              `json:"timeout_millis"`
	Partitions      map[string][]int32 `json:"partitions"`
}

// MarshalJSON returns an object with everything known about the leftover. Its
// "prepared" field is the text form of the PreparedTxn. It never fails.
func (l Leftover) MarshalJSON() ([]byte, error) {
	p := l.PreparedTxn
	return json.Marshal(leftoverJSON{
		Prepared: p, TransactionalID: p.TransactionalID, ProducerID: p.ProducerID, ProducerEpoch: p.ProducerEpoch,
		StartMillis: p.StartMillis, State: l.State, TimeoutMillis: l.Timeout.Milliseconds(), Partitions: l.Partitions,
	})
}

// UnmarshalJSON reads the output of MarshalJSON.
func (l *Leftover) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		return nil
	}
	var j leftoverJSON
	if err := json.Unmarshal(b, &j); err != nil {
		return &Error{Op: "parse", Err: fmt.Errorf("invalid JSON of a Leftover: %w", err)}
	}
	if err := j.Prepared.valid(); err != nil {
		return &Error{Op: "parse", Err: fmt.Errorf("invalid JSON of a Leftover: %w", err)}
	}
	*l = Leftover{j.Prepared, j.State, time.Duration(j.TimeoutMillis) * time.Millisecond, j.Partitions}
	return nil
}

// Leftovers lists the open transactions whose transactional ID begins with
// prefix, sorted by ID: use it to find transactions abandoned by writers that
// never restarted. It does not list transactions that are decided and only wait
// for their markers. It queries every broker, and lists only IDs for which you
// have the DESCRIBE ACL. If a broker has not responded when ctx is done, it
// returns an error along with the transactions of the other brokers.
//
// If you have stored the PreparedTxn of a transaction, you can commit it. To
// end the others use AbortLeftovers, which fences nobody. A new Session with
// the same ID aborts and fences in Initialize.
func (c *Committer) Leftovers(ctx context.Context, prefix string) ([]Leftover, error) {
	const op = "leftovers"
	nodes, err := c.tc.Brokers(ctx)
	if err != nil {
		return nil, &Error{Op: op, Err: err, flags: isClassified}
	}
	found := make([][]Leftover, len(nodes))
	errs := make([]error, len(nodes))
	var all sync.WaitGroup
	for i, node := range nodes {
		all.Go(func() {
			found[i], errs[i] = c.leftoversAt(ctx, node, prefix)
			if errs[i] != nil {
				errs[i] = fmt.Errorf("broker %d: %w", node, errs[i])
			}
		})
	}
	all.Wait()
	err = errors.Join(errs...)
	if err != nil {
		err = &Error{Op: op, Err: err, flags: isClassified}
	}
	left := slices.Concat(found...)
	slices.SortFunc(left, func(a, b Leftover) int { return strings.Compare(a.TransactionalID, b.TransactionalID) })
	// A transaction whose coordinator moved may be listed twice.
	return slices.CompactFunc(left, func(a, b Leftover) bool { return a.TransactionalID == b.TransactionalID }), err
}

// leftoversAt returns the open transactions that node coordinates and whose IDs begin with prefix.
func (c *Committer) leftoversAt(ctx context.Context, node int32, prefix string) (left []Leftover, _ error) {
	ids, err := c.openIDs(ctx, node, prefix)
	if err != nil {
		return nil, err
	}
	// Batching bounds the size of requests and responses.
	for batch := range slices.Chunk(ids, 500) {
		found, err := c.describeAll(ctx, node, batch)
		if err != nil {
			return nil, err
		}
		left = append(left, found...)
	}
	return left, nil
}

// AbortLeftovers aborts the transactions. WasAborted with a nil error means success. A
// transaction that was committed meanwhile is WasCommitted, or OutcomeUnknown if no
// evidence of that remains; both come with an error.
//
// Use it only if their writers have stopped. Before transaction version 2 an abort keeps the
// epoch, so a running writer would not notice, and could commit the rest of its work. To stop
// such a writer, initialize a Session with its ID.
//
// It also aborts transactions that are prepared and saved. [Leftover] shows how to leave those out.
func (c *Committer) AbortLeftovers(ctx context.Context, left []Leftover) CommitResults {
	results := make(CommitResults, len(left))
	all := func(yield func(int, PreparedTxn) bool) {
		for i, l := range left {
			if !yield(i, l.PreparedTxn) {
				return
			}
		}
	}
	count := c.counter(WasAborted)
	for r := range c.run(ctx, all, false, nil) {
		count(r.Status)
		results[r.index] = r.CommitResult
	}
	return results
}

// openIDs returns the IDs with prefix that node coordinates and that have an open
// transaction. Brokers that support the pattern (KIP-1152) filter the list themselves.
func (c *Committer) openIDs(ctx context.Context, node int32, prefix string) ([]string, error) {
	res := c.query(ctx, node, transport.Call{
		New: func() kmsg.Request {
			req := request.ListTransactions()
			req.StateFilters = []string{"Ongoing"}
			if prefix != "" {
				// The broker matches the whole ID, which may have line breaks.
				req.TransactionalIDPattern = kmsg.StringPtr("(?s)" + regexp.QuoteMeta(prefix) + ".*")
			}
			return req
		},
		Code: func(r kmsg.Response) (int16, string) { return r.(*kmsg.ListTransactionsResponse).ErrorCode, "" },
	})
	if res.Err != nil {
		return nil, res.Err
	}
	var ids []string
	for _, t := range res.Resp.(*kmsg.ListTransactionsResponse).TransactionStates {
		if strings.HasPrefix(t.TransactionalID, prefix) {
			ids = append(ids, t.TransactionalID)
		}
	}
	return ids, nil
}

// query sends call to one broker, retrying until ctx is done or the broker leaves the
// cluster.
func (c *Committer) query(ctx context.Context, node int32, call transport.Call) transport.Result {
	call.Target = transport.Node(node)
	waiting := transport.NewWaitLog(c.tc.Logger(), "a broker to respond")
	for {
		res := c.tc.Lookup().Do(ctx, call)
		if res.Class != transport.ClassRefresh || ctx.Err() != nil {
			return res
		}
		// The broker could not be reached, or is starting.
		waiting.Failed(res.Err, "broker", node)
		if !wait.Sleep(ctx, queryBackoff) {
			res.Err = fmt.Errorf("%w: %w", context.Cause(ctx), res.Err)
			return res
		}
		if nodes, err := c.tc.Brokers(ctx); err != nil || !slices.Contains(nodes, node) {
			return res
		}
	}
}

// queryBackoff is the pause between the attempts of query.
const queryBackoff = 20 * time.Millisecond

// describeAll describes the transactions of ids at node, and returns those that are still open.
func (c *Committer) describeAll(ctx context.Context, node int32, ids []string) ([]Leftover, error) {
	res := c.query(ctx, node, transport.Call{
		New: func() kmsg.Request { return request.DescribeTransactions(ids...) },
	})
	if res.Err != nil {
		return nil, res.Err
	}
	c.lookUp(ctx, ids)
	var left []Leftover
	for _, described := range res.Resp.(*kmsg.DescribeTransactionsResponse).TransactionStates {
		st := txnState(described)
		if transport.Classify(int16(kmsg.DescribeTransactions), st.ErrorCode).Retries() { // the coordinator is moving
			var err error
			st, err = coordinator.Describe(ctx, c.tc.Lookup(), st.TransactionalID)
			switch {
			case err != nil && (ctx.Err() != nil || !coordinator.IsKafkaErr(err)):
				return nil, err
			case err != nil:
				continue // the ID is gone, or access is denied
			}
		}
		if st.ErrorCode != 0 || !st.IsOngoing() {
			continue // it has ended since
		}
		version, err := c.tc.TransactionVersion(ctx, st.TransactionalID, false)
		if err != nil {
			return nil, err
		}
		l := Leftover{
			PreparedTxn: PreparedTxn{
				TransactionalID: st.TransactionalID, ProducerID: st.ProducerID, ProducerEpoch: st.ProducerEpoch,
				TransactionVersion: version, StartMillis: st.StartTimestamp,
			},
			State: st.State, Timeout: time.Duration(coordinator.WithoutTag(st.TimeoutMillis)) * time.Millisecond,
			Partitions: make(map[string][]int32, len(st.Topics)),
		}
		for _, topic := range st.Topics {
			l.Partitions[topic.Topic] = topic.Partitions
		}
		left = append(left, l)
	}
	return left, nil
}
