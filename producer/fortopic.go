package producer

import (
	"fmt"
	"reflect"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// For ignores the options of later calls, so a second DefaultProduceTopic sends records to the first topic. To
// notice that, For has to read the options, which takes a kgo client and costs more than a small transaction.
// So it reads a sample of the calls from each place in the program: the first few for each session, and then one
// every few seconds for the whole netclient.
const (
	firstReads   = 4
	readInterval = 10 * time.Second
)

// optionSampler chooses the calls of For whose options are read.
type optionSampler struct {
	mu    sync.Mutex
	sites map[callSite]siteReads
}

// callSite identifies a list of options by their code. The compiler inlines kgo's options, and so gives each place
// that creates one its own function. Without inlining, those places share their sample.
type callSite uintptr

// siteReads holds how many calls from one call site were sampled, and when the last one was.
type siteReads struct {
	count int
	last  time.Time
}

// callSiteOf returns the sum of the code addresses of the kgo options in opts.
func callSiteOf(opts []kgo.ProducerOpt) callSite {
	var site callSite
	for _, o := range opts {
		if reflect.TypeOf(o) == kgoOptionType {
			site += callSite(reflect.ValueOf(o).Field(0).Pointer())
		}
	}
	return site
}

// isDue reports whether opts should be read.
func (s *optionSampler) isDue(tc *transport.Client, opts []kgo.ProducerOpt) bool {
	site := callSiteOf(opts)
	s.mu.Lock()
	defer s.mu.Unlock()
	reads := s.sites[site]
	if reads.count >= firstReads && time.Since(reads.last) < readInterval {
		return false
	}
	if s.sites == nil {
		s.sites = make(map[callSite]siteReads)
	}
	s.sites[site] = siteReads{count: reads.count + 1, last: time.Now()}
	// In a large pool, every call may be its session's first for a while.
	return reads.count < firstReads || tc.Warnings().IsDueAfter(fmt.Sprint("options of For at ", site), readInterval)
}

// warnOfOtherTopic warns, once for each netclient, if opts have a default topic that the producer does not have.
func (a *attached) warnOfOtherTopic(opts []kgo.ProducerOpt) {
	s := a.producer.session
	tc := door.Of(s.Client())
	if len(opts) == 0 || !a.sampler.isDue(tc, opts) {
		return
	}
	set, err := readOptions(opts)
	if err != nil {
		return // For does not validate later options
	}
	ignored, used := set.source.Topic, a.producer.src.Topic()
	if ignored == "" || ignored == used {
		return
	}
	const text = "producer.For ignores a second DefaultProduceTopic, and records go to the first; set the Topic of each record"
	if tc.Warnings().IsFirst(text) {
		tc.Logger().Log(kgo.LogLevelWarn, text, "transactional_id", s.TransactionalID(), "topic", used, "ignored_topic", ignored)
	}
}
