package transport

// Class is what an answer means for the caller of a request.
type Class uint8

const (
	// ClassNone is success.
	ClassNone Class = iota
	// ClassRetriable: send the same request again, to the same node.
	ClassRetriable
	// ClassRefresh: look up the coordinator or leader again, then retry.
	ClassRefresh
	// ClassAbortable: the transaction can no longer be committed. Abort it.
	ClassAbortable
	// ClassDenied: authorization was refused. Nothing changed; the call may
	// be made again after the grant.
	ClassDenied
	// ClassFatal: the producer id can no longer be used.
	ClassFatal
	// ClassFenced: another owner has the transactional id, or the epoch is no
	// longer the current one.
	ClassFenced
	// ClassUnknown: the answer shows neither that a retry helps nor what happened.
	ClassUnknown
	// ClassUnsupported: the broker does not have the request or its version, or
	// the user's version caps rule it out. Nothing was applied.
	ClassUnsupported
	// ClassLost: the broker no longer has the client's group membership or share
	// session. Begin another.
	ClassLost
)

var classNames = [...]string{
	ClassNone:        "none",
	ClassRetriable:   "retriable",
	ClassRefresh:     "refresh",
	ClassAbortable:   "abortable",
	ClassDenied:      "denied",
	ClassFatal:       "fatal",
	ClassFenced:      "fenced",
	ClassUnknown:     "unknown",
	ClassUnsupported: "unsupported",
	ClassLost:        "lost",
}

// String returns the class in lower case, as docs/reference/retries.md shows it.
func (c Class) String() string {
	if int(c) < len(classNames) {
		return classNames[c]
	}
	return "invalid"
}

// Retries reports whether the request should be sent again.
func (c Class) Retries() bool { return c == ClassRetriable || c == ClassRefresh }
