package changelog

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/singleflight"
)

// watcher describes a member's changelog and input, and notices if they change. They must stay as its first restore has
// seen them, so that no base outlives its changelog.
type watcher struct {
	topics  Topics
	ctx     context.Context        // lasts as long as the member, so that no single restore can cancel a shared lookup
	lookups singleflight.Group     // merges concurrent calls of describe
	first   atomic.Pointer[layout] // the first layout that describe has found, or nil
}

// lookupTimeout bounds the requests that describe the topics, so that an outage shows in time.
const lookupTimeout = PropagationTime + 5*time.Second

var errNoInput = errors.New("a broker does not know the input topic")

// lacksInput reports whether a broker has responded to a lookup without knowing the input. A missing changelog then proves
// nothing: with ZooKeeper, a broker that has restarted knows no topic until the controller has sent it the metadata.
func lacksInput(l layout, err error) bool {
	hasResponded := err == nil || errors.Is(err, kerr.UnknownTopicOrPartition)
	return hasResponded && l.input.partitions == 0
}

// describe returns the current layout. It fails if the changelog cannot hold the table, or the topics have changed since
// the first call. Concurrent calls, such as the restores of one rebalance, share their requests.
func (w *watcher) describe(ctx context.Context) (layout, error) {
	lookup := w.lookups.DoChan("", func() (any, error) {
		ctx, cancel := context.WithTimeout(w.ctx, lookupTimeout)
		defer cancel()
		l, err := w.topics.describe(ctx)
		if lacksInput(l, err) {
			err = errNoInput
		}
		if err != nil {
			return l, err
		}
		w.first.CompareAndSwap(nil, &l)
		return l, w.compare(l)
	})
	select {
	case res := <-lookup:
		return res.Val.(layout), res.Err
	case <-ctx.Done():
		return layout{}, context.Cause(ctx)
	}
}

// findChange returns a mismatch if the topics have changed since the first restore. It is cheaper than describe: it
// sends one request, and does not read the configs.
func (w *watcher) findChange() error {
	if w.first.Load() == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(w.ctx, lookupTimeout)
	defer cancel()
	now, _, err := w.topics.lookUp(ctx)
	if err != nil && lacksInput(now, err) {
		return errNoInput
	}
	if err != nil {
		return err
	}
	return w.compare(now)
}

// compare returns a mismatch if the input has gained partitions since the first layout, or the changelog was recreated.
func (w *watcher) compare(now layout) error {
	first := w.first.Load()
	var noID [16]byte
	areIDsKnown := now.changelogID != noID && first.changelogID != noID
	switch {
	case now.input.partitions > first.input.partitions:
		return inputGrew(first.input, now.input)
	case now.changelogID != first.changelogID && areIDsKnown:
		return &mismatchError{fmt.Sprintf("changelog %q was recreated", w.topics.Changelog), remedyRebuild, -1}
	}
	return nil
}
