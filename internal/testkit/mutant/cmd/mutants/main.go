// Command mutants breaks each rule that package mutant lists, and fails unless the rule's test does.
//
//	go run ./internal/testkit/mutant/cmd/mutants [-v] [regexp]
//
// The expression selects mutants by name. A name is subject/defect, so ^relay/ selects all mutants of the
// outbox's relay. With -v, the command prints how each test has failed.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/mutant"
)

func main() {
	isVerbose := flag.Bool("v", false, "print the output of the tests")
	flag.Parse()
	if err := run(context.Background(), flag.Args(), *isVerbose); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, isVerbose bool) error {
	if len(args) > 1 {
		return errors.New("usage: mutants [-v] [regexp]")
	}
	pattern, err := regexp.Compile(append(args, "")[0])
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "ktxn-mutants-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	selected := slices.DeleteFunc(mutant.All(), func(m mutant.Mutant) bool { return !pattern.MatchString(m.Name) })
	if len(selected) == 0 {
		return fmt.Errorf("no mutant matches %q", pattern)
	}
	var missed atomic.Int64
	var running errgroup.Group
	running.SetLimit(runtime.GOMAXPROCS(0)) // most of the time goes to compiling and linking one package, on one core
	for _, m := range selected {
		running.Go(func() error {
			if !testAndReport(ctx, m, dir, isVerbose) {
				missed.Add(1)
			}
			return nil
		})
	}
	_ = running.Wait() // none returns an error
	if missed.Load() > 0 {
		return fmt.Errorf("%d of %d mutants were not killed", missed.Load(), len(selected))
	}
	fmt.Printf("all %d mutants were killed\n", len(selected))
	return nil
}

// testAndReport prints a mutant's result in one write, so that concurrent results do not mix.
func testAndReport(ctx context.Context, m mutant.Mutant, dir string, isVerbose bool) (isKilled bool) {
	began := time.Now()
	output, err := test(ctx, m, dir)
	if err != nil {
		fmt.Printf("FAIL    %s: %v\n%s\n", m.Name, err, output)
		return false
	}
	if !isVerbose {
		output = nil
	}
	fmt.Printf("killed  %s by %s (%.0f s)\n%s", m.Name, m.Test, time.Since(began).Seconds(), output)
	return true
}

// test returns an error unless a test has run and failed.
func test(ctx context.Context, m mutant.Mutant, dir string) (output []byte, _ error) {
	root, err := mutant.Root()
	if err != nil {
		return nil, err
	}
	overlay, err := mutant.WriteOverlay(m.Name, dir)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, "go", "test", "-overlay", overlay, "-vet=off", "-count=1", "-failfast", "-timeout=5m", "-run", m.Test, ".")
	// The package may be in a nested module, so go test runs in its directory.
	cmd.Dir = filepath.Join(root, filepath.FromSlash(m.Package))
	cmd.Env = append(os.Environ(), "CI=true") // a missing database must not look like a surviving mutant
	output, err = cmd.CombinedOutput()
	switch {
	case err == nil:
		return output, fmt.Errorf("%s passes", m.Test)
	case bytes.Contains(output, []byte("is not installed")):
		return output, errors.New("the test needs a server that is not installed")
	case !bytes.Contains(output, []byte("--- FAIL: ")):
		return output, fmt.Errorf("it does not compile, or no test has failed: %w", err)
	}
	return output, nil
}
