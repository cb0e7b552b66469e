package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/coordquery"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/shareconsumer"
)

// claimLogTimeout bounds a call that would otherwise wait forever for a claim log without a leader.
const claimLogTimeout = time.Minute

func withClaimLogTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, claimLogTimeout, fmt.Errorf("no result after %v; check that the claim log and the group's coordinator have a leader", claimLogTimeout))
}

func addClaimLogFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("claim-log", "ktxn-claims", "the claim log's topic")
}

// claimAdvice names commands in place of the functions that the library's errors recommend.
var claimAdvice = strings.NewReplacer(
	"call CreateClaimLog", "run ktxn claims create",
	"CreateClaimLog", "ktxn claims create",
	"call BumpGeneration", "run ktxn claims bump",
)

func claimError(err error) error { return errors.New(claimAdvice.Replace(err.Error())) }

// inspectClaimLog connects, and reads a claim log. group may be empty.
func (a *app) inspectClaimLog(ctx context.Context, topic, group string) (*cluster, *claimlog.Status, error) {
	if !request.IsValidTopic(topic) {
		return nil, nil, exitf(exitUsage, "--claim-log: %q is not a valid topic name", topic)
	}
	c, err := a.connect(ctx)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := withClaimLogTimeout(ctx)
	defer cancel()
	log, err := claimlog.Inspect(ctx, door.Of(c.nc), topic, group)
	if err != nil {
		return nil, nil, claimError(err)
	}
	return c, log, nil
}

// claimLogCreation is the result of claims create.
type claimLogCreation struct {
	ClaimLog          string            `json:"claim_log"`
	Existed           bool              `json:"existed"`
	DryRun            bool              `json:"dry_run"`
	ReplicationFactor int               `json:"replication_factor,omitempty"` // omitted for the cluster's default
	Configs           map[string]string `json:"configs,omitempty"`
}

func (a *app) claimsCreateCommand() *cobra.Command {
	var flags changeFlags
	var settings []string
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Create a claim log, or validate an existing one",
		Long: `Create the topic that makes share groups exactly once: one partition, unlimited
retention, and the replication of the transaction log. The members of a new
group do that themselves if they may. An existing topic is only validated.`,
		Args: cobra.NoArgs,
	}
	topic := addClaimLogFlag(cmd)
	cmd.Flags().StringArrayVar(&settings, "topic-config", nil, "a topic setting, as name=value; may be repeated")
	flags.addDryRun(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		configs := make(map[string]string)
		for _, setting := range settings {
			name, value, ok := strings.Cut(setting, "=")
			if !ok || name == "" {
				return exitf(exitUsage, "--topic-config: %q is not of the form name=value", setting)
			}
			configs[name] = value
		}
		created, err := a.createClaimLog(cmd.Context(), *topic, configs, flags.dryRun)
		if err != nil {
			return err
		}
		return a.printClaimLogCreation(created)
	}
	return cmd
}

func (a *app) createClaimLog(ctx context.Context, topic string, configs map[string]string, dryRun bool) (claimLogCreation, error) {
	result := claimLogCreation{ClaimLog: topic, DryRun: dryRun}
	c, log, err := a.inspectClaimLog(ctx, topic, "")
	if err != nil {
		return result, err
	}
	result.Existed = log.Exists
	if log.Exists {
		if len(configs) > 0 {
			a.notef("The topic exists, so --topic-config is not applied.")
		}
		a.noteHiddenClaimLogConfigs(log)
		return result, claimLogDefect(log)
	}
	ctx, cancel := withClaimLogTimeout(ctx)
	defer cancel()
	replicas, all, err := claimlog.Plan(ctx, door.Of(c.nc), topic, configs)
	if errors.Is(err, shareconsumer.ErrClaimLogConfig) {
		return result, &exitError{exitUsage, err}
	}
	result.ReplicationFactor = max(replicas, 0)
	result.Configs = all
	if err == nil && !dryRun {
		err = shareconsumer.CreateClaimLog(ctx, c.nc, topic, configs)
	}
	if err != nil {
		return result, claimError(err)
	}
	return result, nil
}

// claimLogDefect returns why members cannot use an existing log.
func claimLogDefect(log *claimlog.Status) error {
	for _, err := range []error{log.Misconfigured, log.Unreadable} {
		if err != nil {
			return claimError(err)
		}
	}
	return nil
}

func (a *app) noteHiddenClaimLogConfigs(log *claimlog.Status) {
	if log.ConfigsHidden {
		a.notef("Cannot verify the claim log's settings: missing DESCRIBE_CONFIGS ACL on the topic.")
	}
}

func (a *app) printClaimLogCreation(c claimLogCreation) error {
	if a.format == formatJSON {
		return printJSON(a.stdout, c)
	}
	if c.Existed {
		_, err := fmt.Fprintf(a.stdout, "Claim log %s already exists.\n", c.ClaimLog)
		return err
	}
	verb, replicas := "Created", "the default replication factor"
	if c.DryRun {
		verb = "Would create"
	}
	if c.ReplicationFactor > 0 {
		replicas = "replication factor " + strconv.Itoa(c.ReplicationFactor)
	}
	lines := []string{a.pageOf(a.stdout).paragraph("", fmt.Sprintf("%s claim log %s with one partition and %s:", verb, c.ClaimLog, replicas))}
	for _, name := range slices.Sorted(maps.Keys(c.Configs)) {
		lines = append(lines, escape("  "+name+"="+c.Configs[name])+"\n")
	}
	_, err := fmt.Fprint(a.stdout, strings.Join(lines, ""))
	return err
}

// generationBump is the result of claims bump.
type generationBump struct {
	ClaimLog   string `json:"claim_log"`
	Group      string `json:"group"`
	Generation int64  `json:"generation"`
	DryRun     bool   `json:"dry_run"`
}

func (a *app) claimsBumpCommand() *cobra.Command {
	var flags changeFlags
	cmd := &cobra.Command{
		Use:   "bump GROUP",
		Short: "Let a share group reprocess records after an offset reset",
		Long: `Start a new generation, which discards the group's claims for all of its topics.
First let the group reach a lag of zero, stop the members cleanly, and reset the
group's offsets: every record that the group delivers afterward is processed,
even if its output was committed before.`,
		Args: cobra.ExactArgs(1),
	}
	topic := addClaimLogFlag(cmd)
	flags.addDryRun(cmd)
	flags.addYes(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		bump, err := a.bumpGeneration(cmd.Context(), *topic, args[0], flags)
		if err != nil {
			return err
		}
		if a.format == formatJSON {
			return printJSON(a.stdout, bump)
		}
		verb := "is now"
		if bump.DryRun {
			verb = "would be"
		}
		_, err = fmt.Fprintf(a.stdout, "Group %s %s at generation %d.\n", escape(bump.Group), verb, bump.Generation)
		return err
	}
	return cmd
}

func (a *app) bumpGeneration(ctx context.Context, topic, group string, flags changeFlags) (generationBump, error) {
	bump := generationBump{ClaimLog: topic, Group: group, DryRun: flags.dryRun}
	c, log, err := a.inspectStoppedGroup(ctx, topic, group)
	if err != nil {
		return bump, err
	}
	a.notef("A bump discards the claims of group %s for all of its topics, and cannot be undone.", group)
	a.notef("Every record that the group delivers afterward is processed, even if its output was committed before.")
	if log.Group.Rewound == nil {
		a.notef("Warning: the group does not appear to be rewound. Bump only after its offsets were reset.")
	}
	bump.Generation = log.Group.Generation + 1
	if flags.dryRun {
		return bump, nil
	}
	if err := a.confirm(ctx, flags, fmt.Sprintf("Start generation %d?", bump.Generation)); err != nil {
		return bump, err
	}
	if err := requireStoppedShareGroup(ctx, c, group); err != nil { // the prompt may have been open for long
		return bump, err
	}
	ctx, cancel := withClaimLogTimeout(ctx)
	defer cancel()
	bump.Generation, err = shareconsumer.BumpGeneration(ctx, c.nc, topic, group)
	if err != nil {
		err = fmt.Errorf("%w; see whether the generation has changed with", claimError(err))
		return bump, &remedyError{err, a.suggestCommand(withOperands([]string{"claims", "status", "--claim-log", topic}, group)...)}
	}
	return bump, nil
}

// inspectStoppedGroup is inspectClaimLog for a command that changes a group's state in the log. It fails unless the
// log is usable and lists the group, and the group has no members.
func (a *app) inspectStoppedGroup(ctx context.Context, topic, group string) (*cluster, *claimlog.Status, error) {
	c, log, err := a.inspectClaimLog(ctx, topic, group)
	if err == nil {
		err = claimLogDefect(log)
	}
	switch {
	case err != nil:
		return nil, nil, err
	case !log.Exists:
		return nil, nil, fmt.Errorf("claim log %q does not exist; name the group's with --claim-log", topic)
	case log.Group == nil:
		err = fmt.Errorf("claim log %q has no claims of group %q; list its groups with", topic, group)
		return nil, nil, &remedyError{err, a.suggestCommand("claims", "status", "--claim-log", topic)}
	}
	return c, log, requireStoppedShareGroup(ctx, c, group)
}

// requireStoppedShareGroup fails if a group has members. After a bump, they would process their
// committed but unacknowledged records again.
func requireStoppedShareGroup(ctx context.Context, c *cluster, group string) error {
	ctx, cancel := withClaimLogTimeout(ctx)
	defer cancel()
	n, err := countShareMembers(ctx, c, group)
	switch {
	case errors.Is(err, kerr.GroupIDNotFound):
		return nil
	case n > 0:
		return fmt.Errorf("share group %q still has members (%d); stop them and reset its offsets first, or wait for the session of a killed one to time out", group, n)
	}
	return err
}

// countShareMembers returns how many members a share group has. It fails if the group does not exist.
func countShareMembers(ctx context.Context, c *cluster, group string) (int, error) {
	groups, err := coordquery.Retry(ctx, func() (kadm.DescribedShareGroups, error) { return c.adm.DescribeShareGroups(ctx, group) })
	if err == nil {
		err = groups[group].Err
	}
	if err != nil {
		return 0, fmt.Errorf("describing share group %q: %w", group, door.Of(c.nc).NameRelease(ctx, -1, kmsg.ShareGroupDescribe, err))
	}
	return len(groups[group].Members), nil
}
