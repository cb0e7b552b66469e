package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/shell"
	"github.com/ktxn/ktxn/internal/kafka/request"
)

func (a *app) diagnosisCommands() []*cobra.Command {
	return []*cobra.Command{a.checkCommand(), a.hangingCommand(), a.repairCommand()}
}

// validTopicNames rejects a name that no topic can have.
func validTopicNames(_ *cobra.Command, names []string) error {
	for _, name := range names {
		if !request.IsValidTopic(name) {
			return fmt.Errorf("%q is not a valid topic name", name)
		}
	}
	return nil
}

// rejectEmptyFlags keeps an unset shell variable from widening a command's scope.
func rejectEmptyFlags(cmd *cobra.Command, names ...string) error {
	for _, name := range names {
		if f := cmd.Flags().Lookup(name); f.Changed && (f.Value.String() == "" || f.Value.String() == "[]") {
			return exitf(exitUsage, "--%s is empty", name)
		}
	}
	return nil
}

// suggestCommand returns a ktxn command for the same cluster. The connection flags hold no secrets.
func (a *app) suggestCommand(words ...string) string {
	var connection []string
	for _, known := range connectionFlags {
		if f := a.conn.flags.Lookup(known.name); f.Changed {
			value := f.Value.String()
			if list, ok := f.Value.(pflag.SliceValue); ok {
				value = strings.Join(list.GetSlice(), ",")
			}
			connection = append(connection, "--"+f.Name+"="+value)
		}
	}
	slices.Sort(connection)
	return shell.Join(slices.Concat([]string{"ktxn"}, connection, words)...)
}

// countOf returns a number with its noun, such as "2 partitions".
func countOf(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
