package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rivo/uniseg"
	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/coordquery"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

func (a *app) listTxnsCommand() *cobra.Command {
	var prefix string
	var states []string
	cmd := &cobra.Command{
		Use:               "list",
		Short:             "List transactional IDs with their state, age and partitions",
		Example:           "  ktxn list --state ongoing --prefix billing/",
		Args:              cobra.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			for i, state := range states {
				known := slices.IndexFunc(txnStates, func(s string) bool { return strings.EqualFold(s, state) })
				if known < 0 {
					return exitf(exitUsage, "--state is %q; it must be one of %s", state, strings.Join(txnStates, ", "))
				}
				states[i] = txnStates[known]
			}
			c, err := a.connect(cmd.Context())
			if err != nil {
				return err
			}
			txns, err := c.listTxns(cmd.Context(), prefix, states)
			if err != nil {
				err = fmt.Errorf("the list is incomplete: %w", err)
			}
			p := a.pageOf(a.stdout)
			return errors.Join(err, printTable(a, txns, txnListHeader, func(t txnInfo) []string { return t.cells(p) }))
		},
	}
	cmd.Flags().StringVar(&prefix, "prefix", "", "only the IDs that begin with this `text`")
	cmd.Flags().StringSliceVar(&states, "state", nil, "only these `states`: "+strings.Join(txnStates, ", "))
	completeFlag(cmd, "state", txnStates...)
	return cmd
}

var txnListHeader = []string{"TRANSACTIONAL ID", "PRODUCER ID", "EPOCH", "STATE", "AGE", "PARTITIONS"}

// cells returns a row of list, which txnTable reads back.
func (t *txnInfo) cells(p page) []string {
	return []string{txnTableID(t.TransactionalID), strconv.FormatInt(t.ProducerID, 10), strconv.Itoa(int(t.ProducerEpoch)), t.State, t.ageText(), t.partitionsText(p)}
}

// listTxns returns the transactions, sorted by ID. With the first error it returns those that it has found.
func (c *cluster) listTxns(ctx context.Context, prefix string, states []string) (txns []txnInfo, failed error) {
	version, err := c.nc.TransactionVersion(ctx)
	if err != nil {
		return nil, err
	}
	listed, failed := c.adm.ListTransactions(ctx, nil, states)
	if shards, ok := errors.AsType[*kadm.ShardErrors](failed); ok && len(shards.Errs) > 0 {
		failed = door.Of(c.nc).NameRelease(ctx, shards.Errs[0].Broker.NodeID, kmsg.ListTransactions, failed)
	}
	note := func(err error) {
		if failed == nil {
			failed = err
		}
	}
	ids := slices.DeleteFunc(listed.TransactionalIDs(), func(id string) bool { return !strings.HasPrefix(id, prefix) })
	for batch := range slices.Chunk(ids, 1000) {
		described, err := coordquery.Retry(ctx, func() (kadm.DescribedTransactions, error) { return c.adm.DescribeTransactions(ctx, batch...) })
		note(err)
		for _, d := range described.Sorted() {
			switch {
			case errors.Is(d.Err, kerr.TransactionalIDNotFound): // it has expired since
			case d.Err != nil:
				note(fmt.Errorf("describing %q: %w", d.TxnID, d.Err))
			case len(states) == 0 || slices.Contains(states, d.State):
				t := txnInfo{
					TransactionalID: d.TxnID, ProducerID: d.ProducerID, ProducerEpoch: d.ProducerEpoch, State: d.State, Coordinator: d.Coordinator,
					TimeoutMillis: coordinator.WithoutTag(d.TimeoutMillis), StartMillis: d.StartTimestamp, Partitions: make(map[string][]int32),
				}
				for _, topic := range d.Topics.Sorted() {
					t.Partitions[topic.Topic] = topic.Partitions
				}
				t.derive(version)
				txns = append(txns, t)
			}
		}
	}
	return txns, failed
}

const unknownIDText = "the coordinator does not know the transactional ID: it was never used, or has expired"

func (a *app) describeTxnCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "describe ID",
		Short: "Describe the latest transaction of a transactional ID",
		Long: `Describe the latest transaction of a transactional ID.

If it is open, a text that names it is printed too, which abort, outcome and
commit accept. The text does not show that the writer has finished its work, so
commit prompts first.`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.completeTxnIDs(),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkTxnID(args[0]); err != nil {
				return &exitError{exitUsage, err}
			}
			c, err := a.connect(cmd.Context())
			if err != nil {
				return err
			}
			t, err := c.describeTxn(cmd.Context(), args[0])
			switch {
			case errors.Is(err, kerr.TransactionalIDNotFound):
				return fmt.Errorf("%q: %s", args[0], unknownIDText)
			case err != nil:
				return err
			case a.format == formatJSON:
				return printJSON(a.stdout, t)
			}
			_, err = fmt.Fprint(a.stdout, t.description(a.pageOf(a.stdout)))
			return err
		},
	}
}

const txnLabelWidth = len("transactional ID: ")

func (t *txnInfo) description(p page) string {
	var b strings.Builder
	label := func(name string) string { return fmt.Sprintf("%-*s", txnLabelWidth, name+":") }
	line := func(name, value string) { // values get copied, so they are not wrapped
		value = escape(value)
		if p > 0 && txnLabelWidth+uniseg.StringWidth(value) > int(p) {
			fmt.Fprintf(&b, "%s:\n  %s\n", name, value)
		} else {
			fmt.Fprintf(&b, "%s%s\n", label(name), value)
		}
	}
	line("transactional ID", t.TransactionalID)
	line("state", t.State)
	line("producer ID", strconv.FormatInt(t.ProducerID, 10))
	line("epoch", strconv.Itoa(int(t.ProducerEpoch)))
	line("coordinator", strconv.Itoa(int(t.Coordinator)))
	if t.StartMillis > 0 {
		line("started", time.UnixMilli(t.StartMillis).UTC().Format(time.RFC3339))
	}
	line("age", t.ageText())
	line("timeout", (time.Duration(t.TimeoutMillis) * time.Millisecond).String())
	b.WriteString(p.paragraph(label("partitions"), t.partitionsText(p)))
	if t.state().IsOngoing() {
		line("open transaction", t.Prepared.String())
	}
	return b.String()
}
