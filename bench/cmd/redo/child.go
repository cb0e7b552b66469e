package main

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/setup"
	"github.com/ktxn/ktxn/bench/report"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// job is one transaction of a child process.
type job struct {
	Brokers                   []string
	Topic                     string // also the transactional ID
	Records, Size, Partitions int
	// Aborted is the transaction to redo and commit. If it is zero, the child writes the records and only prepares them.
	Aborted txnsession.PreparedTxn
}

// usage is a child's result.
type usage struct {
	Wall     time.Duration // from Begin until Prepare has returned
	PeakRSS  int
	Prepared txnsession.PreparedTxn
}

func runChild(ctx context.Context, j job) (u usage, _ error) {
	self, err := os.Executable()
	if err != nil {
		return u, err
	}
	encoded, err := json.Marshal(j)
	if err != nil {
		return u, err
	}
	cmd := exec.CommandContext(ctx, self, "-job", string(encoded))
	cmd.Stderr = os.Stderr
	printed, err := cmd.Output()
	if err != nil {
		return u, err
	}
	err = json.Unmarshal(printed, &u)
	return u, err
}

// serve runs a job, and prints its usage.
func serve(ctx context.Context, encoded string) error {
	var j job
	if err := json.Unmarshal([]byte(encoded), &j); err != nil {
		return err
	}
	nc, err := netclient.New(kgo.SeedBrokers(j.Brokers...))
	if err != nil {
		return err
	}
	defer nc.Close()
	session, err := txnsession.New(nc, j.Topic, txnsession.TransactionTimeout(10*time.Minute))
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	if err := session.Initialize(ctx); err != nil {
		return err
	}
	u, err := j.prepare(ctx, session)
	if err == nil && j.isRedo() {
		err = session.Commit(ctx)
	}
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(u)
}

func (j *job) isRedo() bool { return j.Aborted != txnsession.PreparedTxn{} }

func (j *job) prepare(ctx context.Context, session *txnsession.Session) (u usage, err error) {
	payload := setup.Payload()
	began := time.Now()
	if err := session.Begin(ctx); err != nil {
		return u, err
	}
	if j.isRedo() {
		err = producer.Redo(ctx, session, j.Aborted)
	} else {
		err = j.write(ctx, session, payload)
	}
	if err != nil {
		return u, err
	}
	u.Prepared, err = session.Prepare(ctx)
	u.Wall = time.Since(began)
	u.PeakRSS = report.PeakRSS()
	return u, err
}

// write produces the records to all partitions in turn.
func (j *job) write(ctx context.Context, session *txnsession.Session, payload []byte) error {
	out, err := producer.For(session, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	if err != nil {
		return err
	}
	for i := range j.Records {
		from := i * j.Size % (len(payload) - j.Size)
		out.Produce(ctx, &kgo.Record{Topic: j.Topic, Value: payload[from : from+j.Size]}, nil)
	}
	return nil
}
