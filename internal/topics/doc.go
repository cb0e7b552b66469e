// Package topics forwards to query, until its last caller has moved there.
package topics

import "github.com/ktxn/ktxn/internal/query"

// Exists is [query.TopicExists].
var Exists = query.TopicExists
