package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"
)

// changeFlags are the flags of a command that changes something.
type changeFlags struct{ dryRun, yes bool }

func (f *changeFlags) addDryRun(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "print what would be done, and change nothing")
}

func (f *changeFlags) addYes(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&f.yes, "yes", "y", false, "do not prompt for confirmation")
}

// isTerminal reports whether a standard stream is a terminal.
func isTerminal[S any](stream S) bool {
	f, ok := any(stream).(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// confirm returns nil if the operator agrees to what the prompt describes.
func (a *app) confirm(ctx context.Context, f changeFlags, prompt string) error {
	if f.yes {
		return nil
	}
	fmt.Fprint(a.stderr, strings.TrimSuffix(a.pageOf(a.stderr).paragraph("", prompt+" [y/N] "), "\n"))
	typed := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(io.LimitReader(a.stdin, 64)).ReadString('\n')
		typed <- line
	}()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case line := <-typed:
		if !strings.HasSuffix(line, "\n") || !isTerminal(a.stdin) {
			fmt.Fprintln(a.stderr)
		}
		switch strings.ToLower(strings.TrimSpace(line)) {
		case "y", "yes":
			return nil
		}
	}
	return errors.New("not confirmed, so nothing was changed; in a script, add --yes")
}
