// Command mutants breaks each rule that package mutant lists in turn, and fails unless the rule's test does.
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
	"time"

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
	tried, missed := 0, 0
	for _, m := range mutant.All() {
		if !pattern.MatchString(m.Name) {
			continue
		}
		tried++
		began := time.Now()
		output, err := test(ctx, m, dir)
		if err != nil {
			missed++
			fmt.Printf("FAIL    %s: %v\n", m.Name, err)
		} else {
			fmt.Printf("killed  %s by %s (%.0f s)\n", m.Name, m.Test, time.Since(began).Seconds())
		}
		if err != nil || isVerbose {
			fmt.Printf("%s\n", output)
		}
	}
	switch {
	case tried == 0:
		return fmt.Errorf("no mutant matches %q", pattern)
	case missed > 0:
		return fmt.Errorf("%d of %d mutants were not killed", missed, tried)
	}
	return nil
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
