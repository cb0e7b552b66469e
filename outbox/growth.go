package outbox

import "time"

// growth lets batches exceed their usual size during a backlog. A Kafka transaction waits for replication several
// times, whatever its size, so fewer transactions drain a backlog faster. Whatever works with batches of the usual
// size must keep working, and be no slower. So growth has three limits:
//
//   - Time. At the pace of the last batch, the next must take at most half a second, and at most a quarter of Timeout.
//   - Bytes. A batch stays within BatchBytes. If a usual batch fits into a quarter of it, so does the grown one, so that
//     the relay still reads ahead. By default, rows of 200 bytes get batches of about 19,000, rows of 500 bytes 8,000,
//     and rows of 1 kB 13,000.
//   - Failures. After a grown batch has failed, batches keep their usual size for growthPause.
type growth struct {
	// usual and most are the row limits of an ordinary and a fully grown batch. They are equal if the user has set
	// BatchSize.
	usual, most int
	maxBytes    int           // the size limit of any batch
	maxTime     time.Duration // how long a grown batch should take, from its poll to its deletion

	rowsInTime int       // how many rows would take maxTime at the pace of the last batch; 0 without a backlog
	rowSize    int       // the average size of the rows that were selected last
	failedAt   time.Time // when a grown batch last failed
}

const (
	// grownBatchTime keeps batches from growing where bandwidth or a quota limits the rate. They would gain little
	// there, while consumers would wait longer for each commit.
	grownBatchTime = 500 * time.Millisecond
	// growthPause is how long batches keep their usual size after a grown one has failed. The cause may be a limit
	// that each grown batch would meet, such as a statement timeout or a maximum size of the receipt.
	growthPause = time.Hour
)

func newGrowth(cfg relayConfig) growth {
	return growth{
		usual: cfg.batchSize, most: cfg.grownBatchSize, maxBytes: cfg.batchBytes,
		maxTime: min(grownBatchTime, cfg.timeout/4), rowSize: 1,
	}
}

// limit returns the most rows that the next batch may have.
func (g *growth) limit() int {
	if time.Since(g.failedAt) < growthPause {
		return g.usual
	}
	rows := min(g.most, g.rowsInTime)
	// A batch that outgrew the read-ahead could lose more time than it gains.
	room := readAheadBytes(g.maxBytes)
	isUsuallyReadAhead := g.usual <= room/g.rowSize
	if isUsuallyReadAhead {
		slack := room / 20 // the next rows may be slightly larger
		rows = min(rows, (room-slack)/g.rowSize)
	}
	return max(g.usual, rows)
}

// finished notes how long a poll and its batch took. It assumes that all of that time grows with the rows.
func (g *growth) finished(rows int, took time.Duration, hasMore bool) {
	g.rowsInTime = 0
	if hasMore {
		g.rowsInTime = int(time.Duration(rows) * g.maxTime / max(took, time.Millisecond))
	}
}

// failed notes that a query for some rows, or their batch, has failed.
func (g *growth) failed(rows int) {
	g.rowsInTime = 0
	wasGrown := rows > g.usual
	if wasGrown {
		g.failedAt = time.Now()
	}
}
