package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/clientconfig"
)

// app is one run of the command. Results go to stdout, and everything else to stderr.
type app struct {
	stdin          io.Reader
	stdout, stderr io.Writer
	getenv         func(string) string
	isInteractive  bool // an operator sees a prompt, and can respond

	format  format
	timeout time.Duration
	conn    connection
}

func (a *app) rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:           "ktxn",
		Short:         "Inspect, end and repair Kafka transactions",
		Long:          rootHelp,
		Version:       moduleVersion(),
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	a.format = formatText
	root.PersistentFlags().VarP(&a.format, "output", "o", "text or json")
	root.PersistentFlags().DurationVar(&a.timeout, "timeout", 0, "cancel the command after this long, such as 30s (default no limit)")
	a.conn.addFlags(root.PersistentFlags())
	completeFlag(root, "output", string(formatText), string(formatJSON))
	completeFlag(root, "security-protocol", clientconfig.Protocols...)
	completeFlag(root, "sasl-mechanism", clientconfig.Mechanisms...)
	root.AddCommand(a.transactionCommands()...)
	root.AddCommand(a.diagnosisCommands()...)
	root.AddCommand(a.loopCommands()...)
	root.AddCommand(a.versionCommand())
	root.SetIn(a.stdin)
	root.SetOut(a.stdout)
	root.SetErr(a.stderr)
	fitHelp(root)
	return root
}

// run executes the command that args name, prints its error if it fails, and returns the exit code.
func (a *app) run(ctx context.Context, args []string) int {
	if _, ok := a.stderr.(*os.File); !ok { // notes come from other goroutines too
		a.stderr = &lockedWriter{w: a.stderr}
	}
	ctx, stop := context.WithCancelCause(ctx)
	a.conn.running, a.conn.stop = ctx, stop //nolint:fatcontext // an app runs once
	defer a.conn.close()
	root := a.rootCommand()
	root.SetArgs(args)

	// Errors before a command starts are cobra's own, about flags and arguments.
	started := false
	var timer *time.Timer
	beforeEachRun(root, func() error {
		started = true
		if a.timeout < 0 {
			return exitf(exitUsage, "--timeout must not be negative")
		}
		if a.timeout > 0 {
			timer = time.AfterFunc(a.timeout, func() { stop(fmt.Errorf("--timeout of %v has expired", a.timeout)) })
		}
		return nil
	})
	cmd, err := root.ExecuteContextC(ctx)
	if timer != nil {
		timer.Stop()
	}
	if err == nil {
		return exitOK
	}
	err = withCancelCause(ctx, err)
	code := exitFailed
	if e, ok := errors.AsType[*exitError](err); ok {
		code = e.code
	} else if !started {
		code = exitUsage
	}
	text := err.Error()
	if !started {
		text = strings.Join(strings.Fields(text), " ") // cobra's suggestions span lines
	}
	a.notef("ktxn: %s", text)
	if e, ok := errors.AsType[*remedyError](err); ok {
		fmt.Fprint(a.stderr, pasteLine(e.command))
	}
	if code == exitUsage {
		fmt.Fprintf(a.stderr, "Run '%s --help' for usage.\n", cmd.CommandPath())
	}
	return code
}

// withCancelCause adds the reason why the command was canceled, if it was, to its error.
func withCancelCause(ctx context.Context, err error) error {
	cause := context.Cause(ctx)
	switch {
	case cause == nil:
		return err
	case !strings.Contains(err.Error(), cause.Error()):
		return fmt.Errorf("%w (%w)", err, cause)
	}
	if e, ok := errors.AsType[*exitError](cause); ok && !errors.As(err, new(*exitError)) {
		return &exitError{e.code, err}
	}
	return err
}

// beforeEachRun makes cmd and all of its subcommands call before first. If before fails, the command does not run.
func beforeEachRun(cmd *cobra.Command, before func() error) {
	if run := cmd.RunE; run != nil {
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			if err := before(); err != nil {
				return err
			}
			return run(cmd, args)
		}
	}
	for _, sub := range cmd.Commands() {
		beforeEachRun(sub, before)
	}
}

func completeFlag(cmd *cobra.Command, flag string, values ...string) {
	_ = cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp)) // the flag exists
}

type lockedWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
}
