package pipeline

import (
	"encoding/json"
	"fmt"
	"io"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// point is where a worker can halt, for a fault to hit it there.
type point string

const (
	inKafkaTransaction point = "in a Kafka transaction"
	afterKafkaCommit   point = "between Kafka commit and delete"
	inSQLTransaction   point = "in a SQL transaction"
	afterSQLCommit     point = "between SQL commit and Kafka commit"
)

// command is a line of a worker's stdin. It replaces the previous one, and releases a halted worker.
type command struct {
	Fault  int
	HaltAt point
}

// event is a line of a worker's stdout.
type event struct {
	HaltedFor int // a command's Fault
	Counter   Counter
	N         int
	Log       string
	Alert     string // the message of inbox.ErrDatabaseBehind
}

// control is a worker's connection to the run, and its kgo.Logger.
type control struct {
	mu       sync.Mutex // guards what follows
	events   *json.Encoder
	command  command
	replaced chan struct{} // closed by the next command
}

func newControl(out io.Writer) *control {
	return &control{events: json.NewEncoder(out), replaced: make(chan struct{})}
}

// obey reads commands until in is closed.
func (c *control) obey(in io.Reader) {
	for dec := json.NewDecoder(in); ; {
		var next command
		err := dec.Decode(&next)
		c.mu.Lock()
		close(c.replaced)
		c.command, c.replaced = next, make(chan struct{})
		c.mu.Unlock()
		if err != nil {
			return
		}
	}
}

// reach blocks until the next command, if the worker is to halt at p.
func (c *control) reach(p point) {
	c.mu.Lock()
	cmd, replaced := c.command, c.replaced
	c.mu.Unlock()
	if cmd.HaltAt == p {
		c.report(event{HaltedFor: cmd.Fault})
		<-replaced
	}
}

func (c *control) report(e event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_ = c.events.Encode(e) // if the run has gone, stdin is closed too
}

func (*control) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (c *control) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	if level <= kgo.LogLevelWarn {
		c.report(event{Log: fmt.Sprintf("%v %s %v", level, msg, keyvals)})
	}
}
