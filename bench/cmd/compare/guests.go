package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path"
	"path/filepath"

	"github.com/ktxn/ktxn/bench/internal/result"
)

// guest is a run of another benchmark program, whose results are published with this program's.
type guest struct {
	name    string // for -rows; also that of its only row, if it is printed
	prefix  string // of the rows in its results file
	command string // the directory in cmd
	args    []string
	// label precedes the titles of the rows in its results file.
	label string
	// isPrinted says that it writes no such file: its only row is the table that it prints.
	isPrinted bool
}

func guests() []guest {
	outbox := func(name string, on setting, args ...string) guest {
		return guest{name: "outbox/" + name, prefix: "outbox/" + path.Base(name), command: "outbox", args: args, label: on.label}
	}
	const defaultDrains, fixedDrains = "^drain/(default|1kB)$", "^drain/[0-9]+$"
	return []guest{
		outbox("drain/tv2", oneNode, "-rows", defaultDrains),
		outbox("drain/2ms", near, "-replicated", "-scale", "0.5", "-rows", defaultDrains),
		outbox("tv2", oneNode, "-rows", fixedDrains+"|^(watermill|backlog|latency|inbox/|idle)"),
		outbox("2ms", near, "-replicated", "-scale", "0.5", "-rows", "^(drain/(5000|20000)|latency)$"),
		outbox("inbox-on/tv2", oneNode, "-rows", "^inbox-on/"),
		{name: "outbox/crowded", command: "outbox", args: []string{"-crowded"}, isPrinted: true},
		{name: "outage", command: "outage", isPrinted: true},
		{name: "redo", command: "redo", isPrinted: true},
	}
}

// measure returns the rows that the program has finished, even if others have failed.
func (g guest) measure(ctx context.Context, module string) (rows []result.Row, err error) {
	log.Println("running", g.name)
	tmp, err := os.MkdirTemp("", "ktxn-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(tmp)
	binary, results := filepath.Join(tmp, g.command), filepath.Join(tmp, "results")
	if out, err := goBuild(ctx, "-C", module, "-o", binary, "./cmd/"+g.command).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("building: %w\n%s", err, out)
	}

	var printed bytes.Buffer
	cmd := exec.CommandContext(ctx, binary, g.args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = module, io.MultiWriter(os.Stdout, &printed), os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // so that it stops its servers
	if g.isPrinted {
		// A table whose values exceed a bound must not leave a better one in the docs.
		if err = cmd.Run(); printed.Len() == 0 || ctx.Err() != nil {
			return nil, err
		}
		return []result.Row{{Name: g.name, Metric: result.Printed, Markdown: printed.String()}}, err
	}
	cmd.Args = append(cmd.Args, "-results", results)
	failed := cmd.Run()
	rows, err = result.Read(results)
	for i, r := range rows {
		rows[i].Name, rows[i].Title = g.prefix+"/"+r.Name, g.label+": "+r.Title
	}
	return rows, errors.Join(failed, err)
}
