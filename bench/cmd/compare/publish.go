package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/ktxn/ktxn/bench/internal/pages"
	"github.com/ktxn/ktxn/bench/internal/result"
)

// publish measures rows, unless it is given their files. They replace those of the same name in the published
// results, from which it then makes the docs' tables and plot. What was measured is kept even if another row fails.
func publish(ctx context.Context, cfg config, files []string) error {
	changesMethod := cfg.brokers != "" || cfg.profile != "" || cfg.rounds != 0 || cfg.against != ""
	if cfg.list || changesMethod {
		return errors.New("-publish follows the documented method, so it cannot be combined with -list, -brokers, -profile, -rounds or -against")
	}
	var failed error
	if len(files) == 0 {
		failed, files = measureForDocs(ctx, cfg), []string{cfg.results}
		if _, err := os.Stat(cfg.results); err != nil {
			return cmp.Or(failed, err)
		}
	}
	root := filepath.Join(cfg.module, "..")
	published := filepath.Join(root, pages.Results)
	if _, err := os.Stat(published); !errors.Is(err, fs.ErrNotExist) {
		files = slices.Insert(files, 0, published)
	}
	results, err := result.Read(files...)
	if err != nil {
		return errors.Join(failed, err)
	}
	ours, headline := resultsOf(allRows(), results)
	isOurs := func(r result.Row) bool {
		return slices.ContainsFunc(ours, func(o result.Row) bool { return o.Name == r.Name })
	}
	if err := result.Write(published, slices.Concat(ours, slices.DeleteFunc(results, isOurs))); err != nil {
		return errors.Join(failed, err)
	}
	log.Println("the results are in", published)
	return errors.Join(failed, result.Plot(pages.Telling(headline), filepath.Join(root, pages.Plot)), pages.Update(root))
}

// measureForDocs appends the rows and guests that match -rows to the file of -results.
func measureForDocs(ctx context.Context, cfg config) (failed error) {
	names, err := regexp.Compile(cfg.rows)
	if err != nil {
		return fmt.Errorf("-rows: %w", err)
	}
	rows := slices.DeleteFunc(allRows(), func(r row) bool { return !names.MatchString(r.name) })
	others := slices.DeleteFunc(guests(), func(g guest) bool { return !names.MatchString(g.name) })
	if len(rows)+len(others) == 0 {
		return fmt.Errorf("no row matches %q; bench/README.md has their names", cfg.rows)
	}
	c := comparison{cfg: cfg, origin: findOrigin(ctx, cfg.module)}
	defer c.printLeftOut()
	if len(rows) > 0 {
		failed = c.run(ctx, rows)
	}
	for _, g := range others {
		if ctx.Err() != nil {
			break
		}
		measured, err := g.measure(ctx, cfg.module)
		for i := range measured {
			measured[i].Origin = c.origin
		}
		if err := errors.Join(err, result.Append(cfg.results, measured...)); err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", g.name, err))
		}
	}
	return failed
}
