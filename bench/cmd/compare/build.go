package main

import (
	"context"
	"fmt"
	"log"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// program is one of the workers.
type program string

const (
	ktxnWorker       program = "ktxn"
	kgoWorker        program = "kgo"
	librdkafkaWorker program = "librdkafka"
	javaWorker       program = "java"
)

// buildWorkers builds the programs that the rows need. Only the ktxn and kgo workers, which
// need nothing but Go, are required to build.
func (c *comparison) buildWorkers(ctx context.Context, rows []row) error {
	c.commands = make(map[program][]string)
	programs := []program{ktxnWorker, kgoWorker}
	for name := range strings.SplitSeq(c.cfg.peers, ",") {
		if p := program(name); p == librdkafkaWorker || p == javaWorker {
			programs = append(programs, p)
		} else if p != kgoWorker {
			return fmt.Errorf("-peers: %q must be kgo, librdkafka or java", name)
		}
	}
	for _, p := range programs {
		if !slices.ContainsFunc(rows, p.usedBy) {
			continue
		}
		log.Println("building the worker for", p)
		command, err := p.build(ctx, c.cfg.module)
		switch {
		case err == nil:
			c.commands[p] = command
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case p == ktxnWorker || p == kgoWorker:
			return err
		default:
			log.Println(err)
			c.leftOut = append(c.leftOut, fmt.Sprintf("%s, whose worker cannot be built: %.300s", p, strings.Join(strings.Fields(err.Error()), " ")))
		}
	}
	return nil
}

func (p program) usedBy(r row) bool {
	return slices.ContainsFunc(r.sides, func(s side) bool { return s.program == p })
}

// build builds the program and returns the command that starts it.
func (p program) build(ctx context.Context, module string) ([]string, error) {
	binary := filepath.Join("out", "bin", string(p))
	command := []string{filepath.Join(module, binary)}
	var build *exec.Cmd
	switch p {
	case javaWorker:
		build = exec.CommandContext(ctx, "mvn", "-B", "-q", "-f", "workers/java", "compile", "dependency:copy-dependencies")
		target := filepath.Join(module, "workers", "java", "target")
		// The parallel collector is the one for throughput.
		command = strings.Fields("java -Xms1g -Xmx1g -XX:+UseParallelGC " + warmJVM)
		command = append(command, "-cp", target+"/classes:"+target+"/dependency/*", "bench.Worker")
	case librdkafkaWorker:
		build = exec.CommandContext(ctx, "go", "build", "-modfile=workers/_librdkafka/deps.mod", "-o", binary, "./workers/_librdkafka")
		build.Env = append(build.Environ(), "CGO_ENABLED=1") // so that the error names a missing C compiler
	default:
		build = exec.CommandContext(ctx, "go", "build", "-o", binary, "./workers/"+string(p))
	}
	build.Dir, build.WaitDelay = module, time.Second
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", build.Args[0], err, out)
	}
	return command, nil
}
