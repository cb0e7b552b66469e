package main

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// overdueClaim is the age at which an open claim is a problem. Claims are written during Commit, so
// a live member's are open for milliseconds.
const overdueClaim = time.Minute

// claimLogStatus is the result of claims status.
type claimLogStatus struct {
	ClaimLog    string            `json:"claim_log"`
	Settings    string            `json:"settings"` // ok, unverified, wrong or missing
	StartOffset int64             `json:"start_offset"`
	EndOffset   int64             `json:"end_offset"`
	Records     int64             `json:"records"`
	Bytes       int64             `json:"bytes"`
	OpenClaims  []openClaimStatus `json:"open_claims"`
	Groups      []string          `json:"groups"`
	Group       *claimGroupStatus `json:"group,omitempty"`
	Problems    []string          `json:"problems"`
}

type claimLogEntry struct {
	Offset int64     `json:"offset"`
	Time   time.Time `json:"time"`
}

type openClaimStatus struct {
	claimLogEntry

	Group           string `json:"group"`
	ProducerID      int64  `json:"producer_id"`
	TransactionalID string `json:"transactional_id,omitempty"`
}

type claimGroupStatus struct {
	Name           string                 `json:"name"`
	Generation     int64                  `json:"generation"`
	LastCheckpoint *claimLogEntry         `json:"last_checkpoint"`
	Partitions     []claimPartitionStatus `json:"partitions"`
	WithoutClaim   []passedRecords        `json:"without_claim"`
}

// claimPartitionStatus has -1 for an unknown number.
type claimPartitionStatus struct {
	Topic       string `json:"topic"`
	TopicID     string `json:"topic_id"`
	Partition   int32  `json:"partition"`
	DoneBelow   int64  `json:"done_below"`
	LastDone    int64  `json:"last_done"`
	Verified    int64  `json:"verified"`
	StartOffset int64  `json:"start_offset"`
	Lag         int64  `json:"lag"`
}

func (a *app) claimsStatusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status [GROUP]",
		Short: "Show a claim log's health, and a share group's progress in it",
		Long: `Show a claim log's settings, size and open claims. With GROUP, also show that
group's generation, last checkpoint and progress, and the records that it has
passed without a claim. Writes nothing, and exits with 4 if it finds a problem.`,
		Args: cobra.MaximumNArgs(1),
	}
	topic := addClaimLogFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		group := strings.Join(args, "")
		c, log, err := a.inspectClaimLog(cmd.Context(), *topic, group)
		if err != nil {
			return err
		}
		a.noteHiddenClaimLogConfigs(log)
		status := newClaimLogStatus(*topic, group, log)
		if log.Group != nil {
			status.addPassed(readPassed(cmd.Context(), c, group, log.Group.Partitions))
		}
		if a.format == formatJSON {
			err = printJSON(a.stdout, status)
		} else if log.Exists && log.Unreadable == nil {
			err = a.printClaimLogStatus(status)
		}
		switch {
		case err != nil || len(status.Problems) == 0:
			return err
		case !log.Exists:
			missing := exitf(exitFound, "claim log %q does not exist; name another with --claim-log, or create it:", *topic)
			return &remedyError{missing, a.suggestCommand("claims", "create", "--claim-log", *topic)}
		}
		err = exitf(exitFound, "%s", strings.Join(status.Problems, "; also, "))
		for _, o := range log.Open {
			if time.Since(o.Time) > overdueClaim {
				return &remedyError{err, a.suggestHanging("", *topic)}
			}
		}
		if log.Group != nil && log.Group.Rewound != nil { // the bump explains its risk, and prompts
			return &remedyError{err, a.suggestCommand(withOperands([]string{"claims", "bump", "--claim-log", *topic}, group)...)}
		}
		return err
	}
	return cmd
}

func newClaimLogStatus(topic, group string, log *claimlog.Status) claimLogStatus {
	s := claimLogStatus{
		ClaimLog: topic, Settings: "ok", StartOffset: log.Start, EndOffset: log.End, Records: log.Records, Bytes: log.Bytes,
		OpenClaims: []openClaimStatus{}, Groups: append([]string{}, log.Groups...), Problems: []string{},
	}
	problem := func(err error) {
		if err != nil {
			s.Problems = append(s.Problems, claimAdvice.Replace(err.Error()))
		}
	}
	switch {
	case !log.Exists:
		s.Settings = "missing"
		problem(fmt.Errorf("claim log %q does not exist; run ktxn claims create, or name another with --claim-log", topic))
	case log.Misconfigured != nil:
		s.Settings = "wrong"
	case log.ConfigsHidden:
		s.Settings = "unverified"
	}
	problem(log.Misconfigured)
	problem(log.Unreadable)
	for _, o := range log.Open {
		s.OpenClaims = append(s.OpenClaims, openClaimStatus{claimLogEntry{o.Offset, o.Time.UTC()}, o.Group, o.ProducerID, o.TransactionalID})
		if age := time.Since(o.Time); age > overdueClaim {
			problem(fmt.Errorf("the claim at offset %d has been open for %v, so its records wait and the log cannot be trimmed; run ktxn hanging %s", o.Offset, age.Round(time.Second), topic))
		}
	}
	g := log.Group
	if g == nil {
		if group != "" && log.Exists && log.Unreadable == nil {
			problem(fmt.Errorf("the log has no claims of group %q: it has committed nothing yet, or uses another claim log", group))
		}
		return s
	}
	problem(g.Rewound)
	if g.NoStart != nil {
		problem(fmt.Errorf("members cannot start: %w; unless the group was recreated, wait until the partition and its share coordinator have a leader", g.NoStart))
	}
	s.Group = &claimGroupStatus{Name: group, Generation: g.Generation, Partitions: []claimPartitionStatus{}}
	if g.Checkpoint != nil {
		s.Group.LastCheckpoint = &claimLogEntry{g.Checkpoint.Offset, g.Checkpoint.Time.UTC()}
	}
	for _, p := range g.Partitions {
		id := base64.RawURLEncoding.EncodeToString(p.TopicID[:])
		s.Group.Partitions = append(s.Group.Partitions, claimPartitionStatus{p.Topic, id, p.Partition, p.DoneBelow, p.LastDone, p.Verified, p.Start, p.Lag})
	}
	return s
}

// addPassed adds the result of readPassed to the status of a group.
func (s *claimLogStatus) addPassed(passed []passedRecords, err error) {
	s.Group.WithoutClaim = append([]passedRecords{}, passed...)
	switch {
	case err != nil:
		s.Problems = append(s.Problems, err.Error())
	case len(passed) > 0:
		s.Problems = append(s.Problems, "the group has passed records without a claim; running members get them back, "+
			"and if the members fail to start, run ktxn claims skip or ktxn claims recover")
	}
}

func (a *app) printClaimLogStatus(s claimLogStatus) error {
	field := func(name, format string, args ...any) {
		fmt.Fprint(a.stdout, a.pageOf(a.stdout).paragraph(fmt.Sprintf("%-17s", name), fmt.Sprintf(format, args...)))
	}
	field("Claim log", "%s", s.ClaimLog)
	field("Settings", "%s", s.Settings)
	field("Size", "%s, %d bytes, from offset %d to %d", countOf(int(s.Records), "record"), s.Bytes, s.StartOffset, s.EndOffset)
	if len(s.OpenClaims) == 0 {
		field("Open claims", "none")
	}
	for _, o := range s.OpenClaims {
		field("Open claim", "offset %d since %s, group %s, producer ID %d, transactional ID %s", o.Offset, recordTime(o.Time), o.Group, o.ProducerID, cmp.Or(o.TransactionalID, "unknown"))
	}
	g := s.Group
	if g == nil {
		field("Groups", "%s", cmp.Or(strings.Join(s.Groups, ", "), "none"))
		return nil
	}
	field("Group", "%s", g.Name)
	field("Generation", "%d", g.Generation)
	if g.LastCheckpoint == nil {
		field("Last checkpoint", "none")
	} else {
		field("Last checkpoint", "offset %d at %s", g.LastCheckpoint.Offset, recordTime(g.LastCheckpoint.Time))
	}
	for _, passed := range g.WithoutClaim {
		field("Without a claim", "%s", passed)
	}
	fmt.Fprintln(a.stdout)
	header := []string{"TOPIC", "PARTITION", "DONE BELOW", "LAST DONE", "VERIFIED", "START OFFSET", "LAG"}
	return printTable(a, g.Partitions, header, func(p claimPartitionStatus) []string {
		cells := []string{cmp.Or(p.Topic, "(ID "+p.TopicID+")")}
		for _, n := range []int64{int64(p.Partition), p.DoneBelow, p.LastDone, p.Verified, p.StartOffset, p.Lag} {
			if n < 0 {
				cells = append(cells, "-")
			} else {
				cells = append(cells, strconv.FormatInt(n, 10))
			}
		}
		return cells
	})
}
