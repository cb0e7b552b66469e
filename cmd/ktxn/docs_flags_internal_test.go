package main

import (
	"cmp"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/clientconfig"
	"github.com/ktxn/ktxn/internal/testkit/pagetable"
)

const referenceDir = "../../docs/reference/"

// flagPages names the reference page of each subcommand that has flags, by the subcommand's first word.
var flagPages = map[string]string{
	"list": "command-transactions.md", "commit": "command-transactions.md", "abort": "command-transactions.md", "redo": "command-transactions.md",
	"hanging": "command-hanging.md", "repair": "command-hanging.md",
	"dlq":   "command-dlq.md",
	"check": "command.md", "claims": "command.md", "unstall": "command.md",
}

var flagInText = regexp.MustCompile(`--[a-z-]+`)

// flagCell returns a flag's names and the placeholder for its value.
func flagCell(f *pflag.Flag) string {
	cell := "--" + f.Name
	placeholder, _ := pflag.UnquoteUsage(f)
	if placeholder != "" && !strings.Contains(f.Usage, "`") { // pflag has fallen back to the name of a Go type
		placeholder = cmp.Or(map[string]string{"uint": "n", "duration": "duration"}[placeholder], "value")
	}
	if placeholder != "" {
		cell += " " + strings.ToUpper(placeholder)
	}
	if f.Shorthand != "" {
		return "`" + cell + "`, `-" + f.Shorthand + "`"
	}
	return "`" + cell + "`"
}

// effectCell returns a flag's help and its default.
func effectCell(f *pflag.Flag) string {
	_, usage := pflag.UnquoteUsage(f)
	usage = flagInText.ReplaceAllString(usage, "`$0`")
	if slices.Contains([]string{"", "0", "0s", "false", "[]"}, f.DefValue) {
		return usage
	}
	return usage + " (default `" + f.DefValue + "`)"
}

// subcommandsOf returns all commands below cmd, except those that cobra adds.
func subcommandsOf(cmd *cobra.Command) (all []*cobra.Command) {
	for _, sub := range cmd.Commands() {
		if sub.Name() != "completion" {
			all = append(append(all, sub), subcommandsOf(sub)...)
		}
	}
	return all
}

func TestPagesListEachSubcommandsFlags(t *testing.T) {
	root := (&app{stdout: io.Discard, stderr: io.Discard}).rootCommand()
	for _, cmd := range subcommandsOf(root) {
		rows := [][]string{{"flag", "effect"}}
		cmd.Flags().SortFlags = false // the order of definition keeps related flags together
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if root.PersistentFlags().Lookup(f.Name) == nil {
				rows = append(rows, []string{flagCell(f), effectCell(f)})
			}
		})
		if len(rows) == 1 {
			continue
		}
		page := flagPages[strings.Fields(cmd.CommandPath())[1]]
		require.NotEmpty(t, page, "flagPages lacks %s", cmd.CommandPath())
		pagetable.Check(t, referenceDir+page, "flags of "+cmd.CommandPath(), rows)
	}
}

func TestPagesListTheGlobalFlags(t *testing.T) {
	flags := (&app{stdout: io.Discard, stderr: io.Discard}).rootCommand().PersistentFlags()
	properties := map[string]string{"bootstrap-server": "`bootstrap.servers`"} // by flag
	for property, f := range connectionFlags {
		cell := "`" + property + "`"
		if property == clientconfig.FileProperty {
			cell = ""
		}
		properties[f.name] = cell
	}
	common := [][]string{{"flag", "effect"}}
	connecting := [][]string{{"flag", "property", "value"}}
	flags.VisitAll(func(f *pflag.Flag) {
		if property, isForConnecting := properties[f.Name]; isForConnecting {
			connecting = append(connecting, []string{flagCell(f), property, effectCell(f)})
		} else {
			common = append(common, []string{flagCell(f), effectCell(f)})
		}
	})
	pagetable.Check(t, referenceDir+"command.md", "flags of ktxn", common)
	pagetable.Check(t, referenceDir+"connecting.md", "connection flags of ktxn", connecting)
}
