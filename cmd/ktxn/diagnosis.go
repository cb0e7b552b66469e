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

// suggestHanging returns the command that examines the topics, and the group unless it is empty.
func (a *app) suggestHanging(group string, topics ...string) string {
	words := []string{"hanging"}
	if group != "" {
		words = append(words, "--group", group)
	}
	return a.suggestCommand(withOperands(words, topics...)...)
}

// withOperands appends names so that none is parsed as a flag. A topic or group may begin with a hyphen.
func withOperands(words []string, names ...string) []string {
	if slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, "-") }) {
		return slices.Concat(words, []string{"--"}, names)
	}
	return slices.Concat(words, names)
}

// noteVariables explains the shell variables that the commands in a text use.
func (a *app) noteVariables(text string) {
	if shell.AdminConfig.IsUsedIn(text) {
		a.notef("To run the fixes, set %s to the path of a Java properties file with an administrator's TLS and SASL settings.", shell.AdminConfig)
	}
	if shell.LoopPrincipal.IsUsedIn(text) {
		a.notef("To grant ACLs, set %s to the principal that the brokers give this connection, such as User:CN=billing.", shell.LoopPrincipal)
	}
}

// countOf returns a number with its noun, such as "2 partitions".
func countOf(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
