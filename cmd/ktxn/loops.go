package main

import (
	"time"

	"github.com/spf13/cobra"
)

func (a *app) loopCommands() []*cobra.Command {
	return []*cobra.Command{
		parentCommand("claims", "Set up and inspect a share group's claim log", a.claimsCreateCommand(), a.claimsStatusCommand(), a.claimsBumpCommand(),
			a.claimsSkipCommand(), a.claimsRecoverCommand()),
		parentCommand("dlq", "List and replay dead letters", a.dlqListCommand(), a.dlqReplayCommand()),
		a.unstallCommand(),
	}
}

// parentCommand only groups others. Without RunE, cobra would exit with 0 for a misspelled one.
func parentCommand(name, short string, children ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: name, Short: short, Args: cobra.NoArgs, RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	cmd.AddCommand(children...)
	return cmd
}

// recordTime formats a record's timestamp for a table.
func recordTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
