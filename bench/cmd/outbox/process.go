package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime/pprof"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/report"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
)

// relayVariable makes this program a relay, so that its CPU time and memory are its own. The value is a
// relaySpec in JSON.
const relayVariable = "KTXN_BENCH_RELAY"

type relaySpec struct {
	Kind     relayKind
	Batch    int
	Name     string
	Database dbtest.Database
	Brokers  []string
}

// command makes a relay's process respond with its usage, and begin the next measurement.
type command struct {
	Profile string // a file for the CPU profile until the next command
}

// usage is what a relay has used since the previous command.
type usage struct {
	report.Usage
	PeakRSS                           int // since the process began
	Statements, RowsWritten, Requests int64
}

// process is a running relay. It exits when its stdin is closed.
type process struct {
	*os.Process
	commands  *json.Encoder
	responses *json.Decoder
	stop      func()
}

// startProcess returns a context that is canceled if the relay exits.
func startProcess(ctx context.Context, spec relaySpec) (context.Context, *process, error) {
	self, selfErr := os.Executable()
	encoded, encodeErr := json.Marshal(spec)
	cmd := exec.CommandContext(ctx, self)
	cmd.Env, cmd.Stderr = append(os.Environ(), relayVariable+"="+string(encoded)), os.Stderr
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(selfErr, encodeErr, inErr, outErr); err != nil {
		return ctx, nil, err
	}
	if err := cmd.Start(); err != nil {
		return ctx, nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait()
		cancel(fmt.Errorf("the relay has ended with %v", cmd.ProcessState))
	}()
	return ctx, &process{cmd.Process, json.NewEncoder(stdin), json.NewDecoder(stdout), func() {
		_ = cmd.Process.Kill()
		<-exited
	}}, nil
}

func (p *process) do(c command) (u usage, err error) {
	if err = p.commands.Encode(c); err == nil {
		err = p.responses.Decode(&u)
	}
	if err != nil {
		return u, fmt.Errorf("the relay did not respond: %w", err)
	}
	return u, nil
}

func (p *process) begin(profile string) error {
	_, err := p.do(command{Profile: profile})
	return err
}

func (p *process) end() (usage, error) { return p.do(command{}) }

// serveRelay is the main function of a relay's process.
func serveRelay(encoded string) error {
	var spec relaySpec
	if err := json.Unmarshal([]byte(encoded), &spec); err != nil {
		return fmt.Errorf("%s: %w", relayVariable, err)
	}
	c, done := new(counters), make(chan error, 2)
	go func() { done <- spec.run(context.Background(), c) }()
	go func() { done <- c.serve() }()
	return <-done
}

// counters is a tracer for pgx and a hook for kgo.
type counters struct{ statements, rowsWritten, requests atomic.Int64 }

func (c *counters) serve() error {
	commands, responses := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	run, stopProfile := report.Begin(), func() {}
	for {
		var cmd command
		err := commands.Decode(&cmd)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		u := usage{run.Usage(), report.PeakRSS(), c.statements.Swap(0), c.rowsWritten.Swap(0), c.requests.Swap(0)}
		stopProfile()
		if stopProfile, err = startProfile(cmd.Profile); err != nil {
			return err
		}
		run = report.Begin()
		if err := responses.Encode(u); err != nil {
			return err
		}
	}
}

// TraceQueryStart implements pgx.QueryTracer.
func (c *counters) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	c.statements.Add(1)
	return ctx
}

// TraceQueryEnd implements pgx.QueryTracer.
func (c *counters) TraceQueryEnd(_ context.Context, _ *pgx.Conn, end pgx.TraceQueryEndData) {
	if !end.CommandTag.Select() {
		c.rowsWritten.Add(end.CommandTag.RowsAffected())
	}
}

// OnBrokerWrite implements kgo.HookBrokerWrite.
func (c *counters) OnBrokerWrite(kgo.BrokerMetadata, int16, int, time.Duration, time.Duration, error) {
	c.requests.Add(1)
}

// startProfile does nothing if path is empty.
func startProfile(path string) (stop func(), _ error) {
	if path == "" {
		return func() {}, nil
	}
	f, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		_ = f.Close()
		return nil, err
	}
	return func() {
		pprof.StopCPUProfile()
		_ = f.Close()
	}, nil
}
