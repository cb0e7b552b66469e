// Package result stores the samples of a comparison, and renders its table and plot.
package result

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// Metric is the quantity by which the sides of a row are compared.
type Metric string

const (
	Rate       Metric = "rate"        // units per second
	RecordRate Metric = "record_rate" // records per second
	Time       Metric = "time"        // of one unit
	Memory     Metric = "memory"
	Latency    Metric = "latency" // the median of the records
	// CPU is the CPU time per second of a loop that keeps up with its input.
	CPU Metric = "cpu"
	// UnitCPU is the CPU time of one unit.
	UnitCPU Metric = "unit_cpu"
	// Bytes is Memory for amounts far below a kilobyte.
	Bytes Metric = "bytes"
	// Connections is the largest number of connections to one broker. It has no rounds and no ratio.
	Connections Metric = "connections"
	// Isolation is how much troubled tenants raise the p99 of healthy ones. Each side is compared with itself.
	Isolation Metric = "isolation"
	// Printed is a table that another program has printed. Such a row has no sides.
	Printed Metric = "printed"
)

// Row is one workload, measured with several clients. It is one line of a results file.
type Row struct {
	Name   string `json:"name"`
	Title  string `json:"title"`
	Metric Metric `json:"figure"`
	Sides  []Side `json:"sides"` // ktxn, then its peers
	// Markdown is set for Printed.
	Markdown string `json:"markdown,omitempty"`
	Origin   Origin `json:"origin,omitzero"`
}

// formatVersion is that of the lines that are written. A line without a version has version 1.
const formatVersion = 1

// line is a row as it is stored.
type line struct {
	Row

	Version int `json:"version"`
}

// Origin says what a row has measured, and where.
type Origin struct {
	Commit  string `json:"commit"`
	Machine string `json:"machine"`
}

// Side has a sample of one client for each round.
type Side struct {
	Name    string          `json:"name"`
	Samples []worker.Sample `json:"samples"`
	// IsEarlier is true for ktxn as of an earlier commit.
	IsEarlier   bool            `json:"earlier,omitempty"`
	Connections ConnectionCount `json:"connections,omitzero"`
}

// ConnectionCount has the largest number of connections to one broker, in three states.
type ConnectionCount struct {
	Initialized int `json:"initialized"`
	Busy        int `json:"busy"`
	Later       int `json:"later"` // a minute after the last transaction
}

// HasRatios reports whether the row is in the tables of ratios and in the plot.
func (r Row) HasRatios() bool {
	return r.Metric != Connections && r.Metric != Isolation && r.Metric != Printed
}

// WithoutEarlier returns the row without the sides that are earlier commits.
func (r Row) WithoutEarlier() Row {
	r.Sides = slices.DeleteFunc(slices.Clone(r.Sides), func(s Side) bool { return s.IsEarlier })
	return r
}

func withRatios(rows []Row) []Row {
	return slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return !r.HasRatios() })
}

// Read reads results files. A row replaces an earlier one with the same name.
func Read(paths ...string) ([]Row, error) {
	var rows []Row
	for _, path := range paths {
		more, err := readFile(path)
		if err != nil {
			return nil, err
		}
		for _, row := range more {
			if i := slices.IndexFunc(rows, func(r Row) bool { return r.Name == row.Name }); i >= 0 {
				rows[i] = row
			} else {
				rows = append(rows, row)
			}
		}
	}
	return rows, nil
}

// Write replaces a results file.
func Write(path string, rows []Row) error { return save(path, os.O_TRUNC, rows) }

// Append adds rows to a results file.
func Append(path string, rows ...Row) error { return save(path, os.O_APPEND, rows) }

func save(path string, mode int, rows []Row) (err error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|mode, 0o600)
	if err != nil {
		return err
	}
	lines := json.NewEncoder(f)
	for _, r := range rows {
		err = errors.Join(err, lines.Encode(line{r, formatVersion}))
	}
	return errors.Join(err, f.Close())
}

func readFile(path string) ([]Row, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var rows []Row
	for lines := json.NewDecoder(f); ; {
		var l line
		err := lines.Decode(&l)
		switch {
		case errors.Is(err, io.EOF):
			return rows, nil
		case l.Version > formatVersion:
			err = fmt.Errorf("the row has format version %d; read it with the commit that wrote it", l.Version)
		case err == nil:
			err = l.Validate()
		}
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", path, len(rows)+1, err)
		}
		rows = append(rows, l.Row)
	}
}

// Validate returns an error if a measurement is missing. Table and Plot take only valid rows.
func (r Row) Validate() error {
	if r.Metric == Printed {
		if r.Markdown == "" {
			return errors.New("no table was printed")
		}
		return nil
	}
	if r.Metric == Connections {
		if slices.ContainsFunc(r.Sides, func(s Side) bool { return s.Connections.Busy == 0 }) {
			return errors.New("no connection was found under load")
		}
		return nil
	}
	if len(r.Sides) < 2 || len(r.Sides[0].Samples) == 0 {
		return errors.New("a row needs two sides and a round")
	}
	for _, side := range r.Sides {
		if got, want := len(side.Samples), len(r.Sides[0].Samples); got != want {
			return fmt.Errorf("%s has %d rounds, want %d", side.Name, got, want)
		}
		if slices.ContainsFunc(side.Samples, r.isEmpty) {
			return fmt.Errorf("%s has a round in which nothing was measured", side.Name)
		}
	}
	return nil
}

func (r Row) isEmpty(s worker.Sample) bool {
	if r.Metric == Isolation {
		return min(s.Calm.All, s.Calm.OtherPartitions, s.Troubled.All, s.Troubled.OtherPartitions) <= 0
	}
	return r.units(s) <= 0 || r.cost(s) <= 0
}
