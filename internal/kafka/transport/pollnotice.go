package transport

import (
	"errors"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// IsPollNotice reports whether an error in a poll only says that kgo is still retrying a request of its own. Such
// an error names no topic. The caller reports it and keeps polling, whatever its code. The error of a canceled poll
// names no topic either, so the caller must rule that out first.
//
// Suppose that the brokers reject a password for a few minutes while it is rotated. Open connections stay
// authenticated, so fetches and heartbeats succeed. But kgo opens a connection to refresh its metadata, and after
// MetadataMinAge its polls return SASL_AUTHENTICATION_FAILED. To stop on that code would end a consumer that
// works. Credentials that are revoked for good still fail the first connection that the caller depends on.
//
// Do not pass a notice to [Client.RetryLogin]: it would use up the retries of those connections.
func IsPollNotice(topic string, err error) bool {
	return topic == "" && !errors.Is(err, kgo.ErrClientClosed) && !isOversized(err)
}

// isOversized reports whether a request or its response is over kgo's size limit. kgo repeats such a fetch forever,
// and gets no records from that broker meanwhile. It exports neither error, so only the text identifies them.
func isOversized(err error) bool {
	text := err.Error()
	return strings.Contains(text, "exceeds BrokerMaxReadBytes") || strings.Contains(text, "exceeds BrokerMaxWriteBytes")
}
