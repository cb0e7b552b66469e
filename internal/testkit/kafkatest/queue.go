package kafkatest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
)

// places is how many clusters of one node tests may own at a time. A larger cluster takes all places.
const places = 2

// awaitTurn waits until a test may start a cluster of its own. All test processes share the queue, so
// that many packages can run at a time. Without it, several of them would start three nodes each, and
// the nodes would miss their heartbeats.
func awaitTurn(ctx context.Context, nodes int) (leave func(), err error) {
	dir, err := cacheDir()
	if err != nil {
		return nil, err
	}
	// Only the head of the queue takes places, or two tests could each hold half of what they need.
	head, err := lock(ctx, filepath.Join(dir, "queue.lock"))
	if err != nil {
		return nil, err
	}
	defer head.Close()

	paths := make([]string, places)
	for i := range paths {
		paths[i] = filepath.Join(dir, fmt.Sprintf("place-%d.lock", i))
	}
	var held []*os.File
	leave = func() {
		for _, place := range held {
			_ = place.Close()
		}
	}
	for range min(nodes, places) {
		place, err := lock(ctx, paths...)
		if err != nil {
			leave()
			return nil, err
		}
		held = append(held, place)
	}
	return leave, nil
}
