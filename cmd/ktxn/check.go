package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/check"
	"github.com/ktxn/ktxn/cmd/ktxn/internal/shell"
)

func (a *app) checkCommand() *cobra.Command {
	var loop check.Loop
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Check the cluster's features, and a loop's ACLs and settings",
		Long: `Print which features of ktxn the cluster supports. With --group, also check what
a loop would lack, with the fix for each. Connect with the loop's credentials:
the ACLs checked are those of the connection.

With --changelog, also read the changelog of the loop's table. For each
partition, print its size, whether it belongs to the group's offset, and if not,
the offset to reset to.

It changes nothing, and does not disturb a running loop. The exit code is 4 if
something required is missing.`,
		Example: "  ktxn check\n  ktxn check --group billing --topic orders --output-topic invoices \\\n    --dead-letter-topic bad-orders\n  ktxn check --group totals --changelog order-totals",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := validateCheckFlags(cmd, loop); err != nil {
				return err
			}
			c, err := a.connect(cmd.Context())
			if err != nil {
				return err
			}
			loop.User = a.saslUser()
			results, err := check.Run(cmd.Context(), c.nc, a.conn.tools, loop)
			if errors.Is(err, check.ErrInputUnknown) {
				return &exitError{exitUsage, err}
			}
			if err != nil {
				return err
			}
			return a.printChecks(results)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&loop.Group, "group", "", "the loop's `group`")
	flags.StringSliceVar(&loop.Inputs, "topic", nil, "the `topics` that it reads")
	flags.StringSliceVar(&loop.Outputs, "output-topic", nil, "the `topics` that it writes")
	flags.StringVar(&loop.DeadLetters, "dead-letter-topic", "", "its dead-letter `topic`")
	flags.StringVar(&loop.IDPrefix, "id-prefix", "", "the `text` that it passes to txnloop.TransactionalIDs")
	flags.BoolVar(&loop.Share, "share", false, "the group is a share group")
	flags.StringVar(&loop.ClaimLog, "claim-log", "ktxn-claims", "the share group's claim log `topic`")
	flags.StringVar(&loop.Changelog, "changelog", "", "the changelog `topic` of its table")
	flags.DurationVar(&loop.ExpireAfter, "expire-after", 0, "the `duration` that it passes to state.ExpireAfter")
	return cmd
}

func validateCheckFlags(cmd *cobra.Command, loop check.Loop) error {
	if err := rejectEmptyFlags(cmd, "group", "topic", "output-topic", "dead-letter-topic", "changelog"); err != nil {
		return err
	}
	for _, name := range []string{"topic", "output-topic", "dead-letter-topic", "id-prefix", "share", "changelog"} {
		if cmd.Flags().Changed(name) && loop.Group == "" {
			return exitf(exitUsage, "--%s needs --group", name)
		}
	}
	if cmd.Flags().Changed("claim-log") && !loop.Share {
		return exitf(exitUsage, "--claim-log needs --share")
	}
	topics := slices.Concat(loop.Inputs, loop.Outputs, []string{loop.ClaimLog, cmp.Or(loop.DeadLetters, loop.ClaimLog), cmp.Or(loop.Changelog, loop.ClaimLog)})
	if err := validTopicNames(cmd, topics); err != nil {
		return &exitError{exitUsage, err}
	}
	return validateTableFlags(cmd, loop)
}

// validateTableFlags rejects the combinations that txnloop.New does.
func validateTableFlags(cmd *cobra.Command, loop check.Loop) error {
	switch expires := cmd.Flags().Changed("expire-after"); {
	case expires && loop.Changelog == "":
		return exitf(exitUsage, "--expire-after needs --changelog")
	case expires && loop.ExpireAfter <= 0:
		return exitf(exitUsage, "--expire-after must be more than 0")
	case loop.Changelog == "":
		return nil
	case loop.Share:
		return exitf(exitUsage, "--changelog cannot be used with --share: a table needs a consumer group")
	case len(loop.Inputs) > 1:
		return exitf(exitUsage, "--changelog takes only one --topic: a table has one input")
	case slices.Contains(loop.Inputs, loop.Changelog), slices.Contains(loop.Outputs, loop.Changelog), loop.DeadLetters == loop.Changelog:
		return exitf(exitUsage, "--changelog must not be an input, output or dead-letter topic")
	}
	return nil
}

func formatCheck(p page, r check.Result) string {
	line := r.Check
	if r.Detail != "" {
		line += ": " + r.Detail
	}
	text := p.paragraph(fmt.Sprintf("%-13s", r.Status), line)
	fixLabel := fmt.Sprintf("%13sfix:", "")
	switch {
	case r.Command != "":
		return text + fixLabel + "\n" + pasteLine(r.Command)
	case r.Fix != "":
		return text + p.paragraph(fixLabel+" ", r.Fix)
	}
	return text
}

// moveCommand moves a fix that is a command from r.Fix to r.Command, and completes it if it is one of ktxn's.
func (a *app) moveCommand(r *check.Result) {
	if !r.FixIsCommand() {
		return
	}
	r.Command = r.Fix
	r.Fix = ""
	args, isKtxn := strings.CutPrefix(r.Command, "ktxn ")
	if !isKtxn {
		return
	}
	r.Command = a.suggestCommand() + " " + args // or it could go to the cluster of KTXN_BROKERS
	if a.conn.tools.IsSecured {
		// A loop is rarely allowed to create topics. The last --command-config wins.
		r.Command += " " + shell.AdminConfig.OptionalFlag("--command-config")
	}
}

func (a *app) printChecks(results []check.Result) error {
	counts := make(map[check.Status]int)
	var text strings.Builder
	for i := range results {
		r := &results[i]
		counts[r.Status]++
		r.Detail = claimAdvice.Replace(r.Detail)
		a.moveCommand(r)
		text.WriteString(formatCheck(a.pageOf(a.stdout), *r))
	}
	if a.format == formatJSON {
		if err := printTable(a, results, nil, nil); err != nil {
			return err
		}
	} else if _, err := fmt.Fprint(a.stdout, text.String()); err != nil {
		return err
	}
	a.noteVariables(text.String())
	if n := counts[check.Unverified]; n > 0 {
		a.notef("%s could not be verified.", countOf(n, "item"))
	}
	if n := counts[check.Missing]; n > 0 {
		return exitf(exitFound, "%s missing", countOf(n, "requirement"))
	}
	return nil
}
