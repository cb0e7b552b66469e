package producer

import (
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

// This file is what the rest of the module may use of the package: see package door.

type (
	backDoor = door.To[opener]
	opener   struct{}
)

// Linters do not see that other packages use a door.
var _ = new(Producer).backDoor

// ReadOptions returns the values of opts, or the reason why [New] would reject them.
func (opener) ReadOptions(opts []kgo.ProducerOpt) (writer.Options, writer.SourceOptions, error) {
	set, err := readOptionsOfNew(opts)
	if err != nil {
		return writer.Options{}, writer.SourceOptions{}, err
	}
	return set.writer, set.source, nil
}
