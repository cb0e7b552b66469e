package sharesink

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/ktxn/ktxn/shareconsumer"
)

// settingFunc returns the options that a value stands for: none if it is the default.
type settingFunc func(value string) ([]shareconsumer.Opt, error)

// consumerSettings are the settings of a share consumer that can be given by
// Kafka's names.
var consumerSettings = map[string]settingFunc{
	"client.rack": func(v string) ([]shareconsumer.Opt, error) {
		return []shareconsumer.Opt{shareconsumer.Rack(v)}, nil
	},
	"fetch.max.bytes": intSetting(1, shareconsumer.MaxBytes),
	"fetch.max.wait.ms": intSetting(0, func(n int32) shareconsumer.Opt {
		return shareconsumer.MaxWait(time.Duration(n) * time.Millisecond)
	}),
	"fetch.min.bytes":  intSetting(0, shareconsumer.MinBytes),
	"max.poll.records": intSetting(1, shareconsumer.MaxRecords),
	"share.acquire.mode": func(v string) ([]shareconsumer.Opt, error) {
		switch v {
		case "record_limit":
			return []shareconsumer.Opt{shareconsumer.MaxRecordsStrict()}, nil
		case "batch_optimized":
			return nil, nil
		}
		return nil, fmt.Errorf("%q is neither batch_optimized nor record_limit", v)
	},
}

// intSetting returns a settingFunc that passes a whole number, which must be at least from, to option.
func intSetting(from int32, option func(int32) shareconsumer.Opt) settingFunc {
	return func(v string) ([]shareconsumer.Opt, error) {
		n, err := parseInt32(v, from)
		if err != nil {
			return nil, err
		}
		return []shareconsumer.Opt{option(n)}, nil
	}
}

// consumerOpts returns the options that settings stand for. prefix is put before
// the key in errors.
func consumerOpts(prefix string, settings map[string]string) ([]shareconsumer.Opt, error) {
	var opts []shareconsumer.Opt
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		build, ok := consumerSettings[key]
		if !ok {
			errs = append(errs, &ConfigError{prefix + key, "unknown share consumer setting"})
			continue
		}
		more, err := build(settings[key])
		if err != nil {
			errs = append(errs, &ConfigError{prefix + key, err.Error()})
		}
		opts = append(opts, more...)
	}
	return opts, errors.Join(errs...)
}

// parseInt32 reads a whole number that is at least from.
func parseInt32(v string, from int32) (int32, error) {
	n, err := strconv.ParseInt(v, 10, 64)
	switch {
	case err != nil:
		return 0, fmt.Errorf("%q is not a whole number", v)
	case n < int64(from) || n > math.MaxInt32:
		return 0, fmt.Errorf("%d is not between %d and %d", n, from, math.MaxInt32)
	}
	return int32(n), nil
}
