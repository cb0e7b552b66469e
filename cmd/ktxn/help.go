package main

import (
	"fmt"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"
)

const rootHelp = `Inspect, end and repair Kafka transactions.

Connection settings come from flags, then from the environment, then from the
file of --command-config. Each connection flag and each property of that file
has a variable, such as KTXN_BROKERS or KTXN_SSL_TRUSTSTORE_PASSWORD.

Exit codes: 0 success, 1 failure, 2 bad usage or input, 3 cluster unreachable,
4 a problem was found, 5 an outcome is unknown.`

// fitHelp makes what cobra adds to the help fit 80 columns.
func fitHelp(root *cobra.Command) {
	root.SetUsageTemplate(strings.ReplaceAll(root.UsageTemplate(), ".FlagUsages", ".FlagUsagesWrapped 80"))
	root.InitDefaultCompletionCmd()
	if bash, _, err := root.Find([]string{"completion", "bash"}); err == nil {
		bash.Long = strings.Replace(bash.Long, " package manager", "\npackage manager", 1)
	}
}

func (a *app) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version of ktxn",
		Args:  cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if a.format == formatJSON {
				return printJSON(a.stdout, map[string]string{"version": moduleVersion()})
			}
			_, err := fmt.Fprintln(a.stdout, "ktxn version", moduleVersion())
			return err
		},
	}
}

func moduleVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		return info.Main.Version
	}
	return "(devel)"
}
