package result

import (
	"slices"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// units returns the amount of work by which time and allocations are divided.
func (r Row) units(s worker.Sample) float64 {
	if r.Metric == RecordRate {
		return float64(s.Records)
	}
	return float64(s.Units)
}

// cost returns the row's metric in a form where less is better: bytes, seconds, or cores.
func (r Row) cost(s worker.Sample) float64 {
	switch r.Metric {
	case Memory, Bytes:
		return float64(s.Memory)
	case Latency:
		return s.P50.Seconds()
	case CPU:
		return s.CPU.Seconds() / s.Wall.Seconds()
	case UnitCPU:
		return s.CPU.Seconds() / r.units(s)
	}
	return s.Wall.Seconds() / r.units(s)
}

// Ratio says how many times better ktxn is than a peer. It compares only samples of the
// same round, because the speed of a machine drifts.
func (r Row) Ratio(peer Side) (mid, low, high float64) {
	ratios := make([]float64, len(peer.Samples))
	for i, s := range peer.Samples {
		ratios[i] = r.cost(s) / r.cost(r.Sides[0].Samples[i])
	}
	return median(ratios), slices.Min(ratios), slices.Max(ratios)
}

// IsVague reports whether the rounds' ratios are more than a factor of 4 apart.
func (r Row) IsVague(peer Side) bool {
	_, low, high := r.Ratio(peer)
	return high > 4*low
}

// Rate returns a side's median of units per second.
func (r Row) Rate(side Side) float64 { return side.median(r.rate) }

func (r Row) rate(s worker.Sample) float64 { return r.units(s) / s.Wall.Seconds() }

// Seconds returns a side's median duration of a turn's timed part.
func (Row) Seconds(side Side) float64 {
	return side.median(func(s worker.Sample) float64 { return s.Wall.Seconds() })
}

// Kilobytes returns a side's median of memory.
func (Row) Kilobytes(side Side) float64 { return side.median(kilobytes) }

func kilobytes(s worker.Sample) float64 { return float64(s.Memory) / 1e3 }

// cpu returns the CPU microseconds per unit.
func (r Row) cpu(s worker.Sample) float64 { return s.CPU.Seconds() * 1e6 / r.units(s) }

// median returns the median of a metric over the rounds.
func (s Side) median(metric func(worker.Sample) float64) float64 {
	xs := make([]float64, len(s.Samples))
	for i, sample := range s.Samples {
		xs[i] = metric(sample)
	}
	return median(xs)
}

func median(xs []float64) float64 {
	xs = slices.Sorted(slices.Values(xs))
	return (xs[(len(xs)-1)/2] + xs[len(xs)/2]) / 2
}
