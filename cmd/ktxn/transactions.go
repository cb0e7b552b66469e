package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/txnsession"
)

func (a *app) transactionCommands() []*cobra.Command {
	return []*cobra.Command{a.listTxnsCommand(), a.describeTxnCommand(), a.outcomeCommand(), a.commitCommand(), a.abortCommand(), a.redoCommand()}
}

const stateOngoing = "Ongoing"

// txnStates are the coordinator's names for the states of a transactional ID.
var txnStates = []string{stateOngoing, "PrepareCommit", "PrepareAbort", "PrepareEpochFence", "CompleteCommit", "CompleteAbort", "Empty", "Dead"}

// txnInfo is what a coordinator knows about a transactional ID and its latest transaction.
type txnInfo struct {
	TransactionalID string             `json:"transactional_id"`
	ProducerID      int64              `json:"producer_id"`
	ProducerEpoch   int16              `json:"producer_epoch"`
	State           string             `json:"state"`
	Coordinator     int32              `json:"coordinator"`
	TimeoutMillis   int32              `json:"timeout_millis"`
	StartMillis     int64              `json:"start_millis,omitzero"`
	AgeMillis       *int64             `json:"age_millis,omitzero"` // AgeMillis is nil unless the transaction is open or ending.
	Partitions      map[string][]int32 `json:"partitions"`
	// Prepared identifies the transaction if it is open, whether or not its writer has prepared it.
	Prepared txnsession.PreparedTxn `json:"prepared,omitzero"`
}

// state returns a description that has only the state, for its predicates.
func (t *txnInfo) state() coordinator.Description { return coordinator.Description{State: t.State} }

// derive sets the fields that follow from the coordinator's. version is the cluster's transaction.version.
func (t *txnInfo) derive(version int16) {
	t.StartMillis = max(t.StartMillis, 0)
	if t.StartMillis > 0 && (t.state().IsOngoing() || t.state().IsEnding()) {
		t.AgeMillis = new(max(time.Now().UnixMilli()-t.StartMillis, 0))
	}
	if t.state().IsOngoing() {
		t.Prepared = txnsession.PreparedTxn{
			TransactionalID: t.TransactionalID, ProducerID: t.ProducerID, ProducerEpoch: t.ProducerEpoch,
			TransactionVersion: observedTxnVersion(version, txnHasOnlyOffsets(t.Partitions)), StartMillis: t.StartMillis,
		}
	}
}

func (t *txnInfo) ageText() string {
	if t.AgeMillis == nil {
		return "-"
	}
	return (time.Duration(*t.AgeMillis) * time.Millisecond).Round(time.Second).String()
}

// partitionsText returns a text such as "bills:0,2 orders:1". A page breaks no word, so the topic is repeated
// where its partitions would not fit after a label.
func (t *txnInfo) partitionsText(p page) string {
	var words []string
	for _, topic := range slices.Sorted(maps.Keys(t.Partitions)) {
		for i, partition := range t.Partitions[topic] {
			number := strconv.Itoa(int(partition))
			last := len(words) - 1
			if i > 0 && (p == 0 || txnLabelWidth+len(words[last])+len(number) < int(p)) {
				words[last] += "," + number
			} else {
				words = append(words, topic+":"+number)
			}
		}
	}
	if len(words) == 0 {
		return "-"
	}
	return strings.Join(words, " ")
}

func (t *txnInfo) stateText() string {
	return fmt.Sprintf("the coordinator reports %s for producer ID %d, epoch %d", t.State, t.ProducerID, t.ProducerEpoch)
}

// describeTxn queries the coordinator of an ID, once other brokers have confirmed it: one that was
// frozen and replaced would describe an earlier transaction. For an unknown ID the error is
// kerr.TransactionalIDNotFound.
func (c *cluster) describeTxn(ctx context.Context, id string) (txnInfo, error) {
	res := door.Of(c.nc).Lookup().Do(ctx, query.DescribeTransactionCall(transport.ConfirmedTxnCoordinator(id), id))
	if res.Err != nil {
		return txnInfo{}, fmt.Errorf("describing %q: %w", id, res.Err)
	}
	states := res.Resp.(*kmsg.DescribeTransactionsResponse).TransactionStates
	if len(states) == 0 {
		return txnInfo{}, fmt.Errorf("describing %q: the response does not include it", id)
	}
	st := states[0]
	t := txnInfo{
		TransactionalID: id, ProducerID: st.ProducerID, ProducerEpoch: st.ProducerEpoch, State: st.State, Coordinator: res.Node,
		TimeoutMillis: coordinator.WithoutTag(st.TimeoutMillis), StartMillis: st.StartTimestamp, Partitions: make(map[string][]int32),
	}
	for _, topic := range st.Topics {
		t.Partitions[topic.Topic] = slices.Sorted(slices.Values(topic.Partitions))
	}
	version, err := c.nc.TransactionVersion(ctx)
	t.derive(version)
	return t, err
}

// checkTxnID rejects an ID that no request can carry.
func checkTxnID(id string) error {
	const maxBytes = 1<<15 - 1
	switch {
	case id == "":
		return txnsession.ErrEmptyID
	case len(id) > maxBytes:
		return fmt.Errorf("the transactional ID is longer than %d bytes", maxBytes)
	}
	return nil
}

// completeTxnIDs completes the transactional IDs in one of the states, or in any if none is given.
func (a *app) completeTxnIDs(states ...string) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, typed string) (ids []string, _ cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(cmd.Context(), connectTimeout)
		defer cancel()
		if c, err := a.connect(ctx); err == nil {
			listed, _ := c.adm.ListTransactions(ctx, nil, states) // some are better than none
			ids = slices.DeleteFunc(listed.TransactionalIDs(), func(id string) bool {
				return !strings.HasPrefix(id, typed) || escape(id) != id || slices.Contains(args, id)
			})
		}
		return ids, cobra.ShellCompDirectiveNoFileComp
	}
}
