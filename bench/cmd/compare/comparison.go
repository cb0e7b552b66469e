package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ktxn/ktxn/bench/internal/result"
)

// comparison is one run of the command.
type comparison struct {
	cfg      config
	tmp      string               // has the files that workers read
	commands map[program][]string // of the programs that could be built
	saved    *json.Encoder        // writes to the results file

	results []result.Row
	leftOut []string // peers and rows, each with the reason
}

func (c *comparison) run(ctx context.Context, rows []row) (err error) {
	if c.tmp, err = os.MkdirTemp("", "ktxn-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(c.tmp)
	if err := os.WriteFile(c.payloadFile(), payload(), 0o600); err != nil {
		return err
	}
	for _, dir := range []string{filepath.Dir(c.cfg.results), filepath.Dir(c.cfg.plot), filepath.Clean(c.cfg.profile)} {
		if err := os.MkdirAll(dir, 0o750); err != nil {
			return err
		}
	}
	file, err := os.OpenFile(c.cfg.results, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	c.saved = json.NewEncoder(file)

	if err := c.buildWorkers(ctx, rows); err != nil {
		return err
	}
	if c.cfg.brokers != "" {
		return c.onGivenKafka(ctx, rows)
	}
	for _, tv0 := range []bool{false, true} {
		if rows := filterByTV0(rows, tv0); len(rows) > 0 && ctx.Err() == nil {
			err = errors.Join(err, c.onOwnKafka(ctx, rows, tv0))
		}
	}
	return err
}

func (c *comparison) payloadFile() string { return filepath.Join(c.tmp, "payload") }

func (c *comparison) onGivenKafka(ctx context.Context, rows []row) error {
	brokers := strings.Split(c.cfg.brokers, ",")
	tv0, err := isPreTV2(ctx, brokers)
	if err != nil {
		return err
	}
	for _, r := range filterByTV0(rows, !tv0) {
		c.leftOut = append(c.leftOut, r.name+", which needs a different transaction.version than the brokers have")
	}
	return c.measureRows(ctx, brokers, filterByTV0(rows, tv0))
}

func (c *comparison) onOwnKafka(ctx context.Context, rows []row, tv0 bool) error {
	kafka, err := startKafka(ctx, tv0)
	if err != nil {
		return err
	}
	defer kafka.Close()
	if err := c.warmUpKafka(ctx, kafka.Seeds(), tv0); err != nil {
		return fmt.Errorf("warm up Kafka: %w", err)
	}
	return c.measureRows(ctx, kafka.Seeds(), rows)
}

// warmUpKafka runs rows without measuring them. It includes every kind of row, because the
// JVM discards compiled code when a request takes a path that it has not seen.
func (c *comparison) warmUpKafka(ctx context.Context, brokers []string, tv0 bool) error {
	log.Println("warming up Kafka for", c.cfg.warmUp)
	run := runner{comparison: c, brokers: brokers}
	rows := []row{large("none"), large("lz4"), commits(raw), manyIDs(64, 4*time.Second, kgoClients)}
	for i, began := 0, time.Now(); time.Since(began) < c.cfg.warmUp; i++ {
		r := rows[i%len(rows)]
		r.job.TV0 = tv0
		if _, err := run.measure(ctx, r, 0); err != nil {
			return err
		}
	}
	return nil
}

// measureRows measures each row. If one fails, it discards that row's results and continues.
func (c *comparison) measureRows(ctx context.Context, brokers []string, rows []row) (failed error) {
	run := runner{comparison: c, brokers: brokers}
	defer run.stopJVM()
	for _, r := range rows {
		began := time.Now()
		r.sides = slices.DeleteFunc(slices.Clone(r.sides), func(s side) bool { return c.commands[s.program] == nil })
		measured, err := run.measure(ctx, r, cmp.Or(c.cfg.rounds, r.rounds))
		if ctx.Err() != nil {
			return errors.Join(failed, context.Cause(ctx))
		}
		if err == nil {
			err = measured.Validate()
		}
		if err != nil {
			log.Printf("%s FAILED: %v", r.name, err)
			failed = errors.Join(failed, fmt.Errorf("%s: %w", r.name, err))
			run.stopJVM() // it may have exited
			continue
		}
		log.Printf("%s: measured and checked in %.1f s", r.name, time.Since(began).Seconds())
		c.results = append(c.results, measured)
		failed = errors.Join(failed, c.saved.Encode(measured))
	}
	return failed
}
