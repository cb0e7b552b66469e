package transport

// Class categorizes a response by how the caller must handle it.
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
	// ClassDenied: authorization failed. Nothing changed; the call can be retried once
	// permission is granted.
	ClassDenied
	// ClassFatal: the producer ID can no longer be used.
	ClassFatal
	// ClassFenced: another owner has the transactional ID, or the epoch is no
	// longer the current one.
	ClassFenced
	// ClassUnknown: the response indicates neither the outcome nor that a retry would help.
	ClassUnknown
	// ClassUnsupported: the broker does not support the request or its version, or the
	// user's version caps exclude it. Nothing was applied.
	ClassUnsupported
	// ClassLost: the broker no longer has the client's group membership or share
	// session. Start a new one.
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

// String returns the class in lower case, as docs/internals/retries.md shows it.
func (c Class) String() string {
	if int(c) < len(classNames) {
		return classNames[c]
	}
	return "invalid"
}

// Retries reports whether the request should be sent again.
func (c Class) Retries() bool { return c == ClassRetriable || c == ClassRefresh }
