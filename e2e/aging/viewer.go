package aging

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
)

// viewer is the workload that loads one new view of a topic after another.
type viewer struct {
	r       *run
	name    string
	topic   string
	history *history
	link    link
	random  *rand.Rand
}

func (r *run) newViewer(topic string, h *history, l link) *viewer {
	v := &viewer{r: r, name: topic, topic: topic, history: h, link: l, random: r.newRand()}
	if l != unlimited {
		v.name += " (slow)"
	}
	r.report.Views[v.name] = new(ViewReport)
	return v
}

func (v *viewer) run(ctx context.Context) error {
	if err := v.r.repeat(ctx, time.Second, v.runView); err != nil {
		return fmt.Errorf("view of %s: %w", v.name, err)
	}
	return nil
}

// runView checks a new view after its load, lets it follow the topic for a while, and checks it again after a Sync.
func (v *viewer) runView(ctx context.Context) error {
	nc, err := netclient.New(append(v.r.cluster.Opts(), kgo.Dialer(v.link.dial))...)
	if err != nil {
		return err
	}
	defer nc.Close()
	view, err := state.NewView(nc, v.topic, state.JSON[int64]())
	if err != nil {
		return err
	}
	beforeLoad := v.history.snapshot()
	return whileRunning(ctx, view.Run, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, stallTimeout)
		defer cancel()
		if err := v.checkLoad(ctx, view, beforeLoad); err != nil {
			return err
		}
		if err := wait.SleepUnlessClosed(ctx, between(v.random, 0, 5*time.Second), nil); err != nil {
			return err
		}
		return v.checkSync(ctx, view)
	})
}

func (v *viewer) checkLoad(ctx context.Context, view *state.View[int64], beforeLoad snapshot) error {
	began := time.Now()
	contents, err := contentsOf(ctx, view)
	if err != nil {
		return err
	}
	took := time.Since(began)
	v.r.cfg.Log("a view of %s has loaded %d keys in %v", v.name, len(contents), took.Round(time.Millisecond))
	v.r.count(func(report *Report) { report.Views[v.name].addLoad(len(contents), took) })
	return v.check(ctx, "its load", contents, beforeLoad)
}

func (v *viewer) checkSync(ctx context.Context, view *state.View[int64]) error {
	beforeSync := v.history.snapshot()
	if err := view.Sync(ctx); err != nil {
		return err
	}
	contents, err := contentsOf(ctx, view)
	if err != nil {
		return err
	}
	return v.check(ctx, "a Sync", contents, beforeSync)
}

// check compares contents that were just read with the history. The view may have seen a commit that the history
// does not have yet, so check first waits for the outcome of all writes that have begun.
func (v *viewer) check(ctx context.Context, event string, contents map[string]int64, oldest snapshot) error {
	last := v.history.lastIssued()
	if err := v.history.awaitSettled(ctx, last); err != nil {
		return err
	}
	if wrong := v.history.compare(contents, oldest, last); len(wrong) > 0 {
		v.r.violatef("view of %s: %d keys are wrong after %s; for example, %s", v.name, len(wrong), event, wrong[0])
	}
	return nil
}

// contentsOf waits for the view's first load.
func contentsOf(ctx context.Context, view *state.View[int64]) (map[string]int64, error) {
	contents := make(map[string]int64)
	err := view.Range(ctx, func(key []byte, value int64) bool {
		contents[string(key)] = value
		return true
	})
	return contents, err
}
