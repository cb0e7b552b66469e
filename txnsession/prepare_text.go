package txnsession

import (
	"database/sql/driver"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"github.com/ktxn/ktxn/internal/txn/spans"
)

// PreparedTxn identifies a prepared transaction, for a committer in another
// process. Store it together with whatever decides the outcome. It is
// comparable. Its text form is stable, and JSON and database/sql store it too.
//
// The zero value means that nothing is prepared: it is what you read before
// anything was stored.
type PreparedTxn struct {
	TransactionalID string
	ProducerID      int64
	ProducerEpoch   int16
	// TransactionVersion is the finalized transaction.version that the transaction ran
	// under, or -1 if it is not known (see [ParsePreparedState]). If both it and StartMillis
	// are 0, the version also counts as unknown, so you can build a PreparedTxn from the
	// three fields above alone.
	TransactionVersion int16
	// Empty is true if nothing was written: a commit then succeeds without
	// a request. Prepare then sets ProducerID to -1, so that the producer ID and
	// epoch alone also say that the transaction is empty.
	Empty bool
	// StartMillis is the coordinator's start time of the transaction in milliseconds
	// since the Unix epoch, or 0 if it was not queried or is not known (before Kafka
	// 3.0). It distinguishes transactions under transaction version 0 or 1.
	StartMillis int64
	// Witness is a record of the transaction. It can prove the outcome when
	// the coordinator no longer knows it.
	Witness Witness
	// Spans is an opaque text that says where the transaction's records lie, for
	// producer.Redo. It has each topic's name and ID, and about a dozen bytes for
	// each partition. It is empty if the transaction cannot be redone.
	Spans string
}

// Witness is the position of a record that a transaction wrote. The producer's next
// transaction marker in that partition shows whether the transaction was committed, even
// after the coordinator has forgotten it. If Topic is empty, there is no witness.
type Witness struct {
	Topic     string
	TopicID   [16]byte
	Partition int32
	Offset    int64
}

// The first field of the text form names its version. Version 2 adds the spans. A transaction without any has
// version 1, so that a text is the same after it was parsed, and a store can find it by comparing texts.
const (
	prefixV1, fieldsV1 = "ktxn1", 8
	prefixV2, fieldsV2 = "ktxn2", 9
)

var (
	errPreparedText       = errors.New("invalid text form of a prepared transaction")
	errNonePrepared error = &messageError{"nothing is prepared: the PreparedTxn is empty", []error{ErrEmptyID}}
)

// parseError returns the error for an invalid text form.
func parseError(format string, args ...any) error {
	return &Error{Op: "parse", Err: fmt.Errorf("%w: "+format, append([]any{errPreparedText}, args...)...)}
}

// String returns the text form, which ParsePreparedTxn reads: fields separated
// by colons. The transactional ID comes last, so it may contain any character.
func (p PreparedTxn) String() string {
	flags := ""
	if p.isEmpty() {
		flags = "e"
	}
	witness := ""
	if w := p.Witness; w.Topic != "" {
		witness = strings.Join([]string{
			base64.RawURLEncoding.EncodeToString([]byte(w.Topic)), hex.EncodeToString(w.TopicID[:]),
			strconv.FormatInt(int64(w.Partition), 10), strconv.FormatInt(w.Offset, 10),
		}, ",")
	}
	fields := append(make([]string, 0, fieldsV2),
		prefixV1, strconv.FormatInt(p.ProducerID, 10), strconv.FormatInt(int64(p.ProducerEpoch), 10),
		strconv.FormatInt(int64(p.TransactionVersion), 10), strconv.FormatInt(p.StartMillis, 10), flags, witness)
	if p.Spans != "" {
		fields[0] = prefixV2
		fields = append(fields, p.Spans)
	}
	return strings.Join(append(fields, p.TransactionalID), ":")
}

// trimPadding removes what files and editors add around a text: whitespace, and a byte order mark.
func trimPadding(s string) string {
	return strings.TrimFunc(s, func(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' })
}

// unknownIDError returns the error for a transactional ID that its coordinator does not know.
// An ID with whitespace around it is legal, but more likely comes from a text form with a
// trailing newline, whose transaction can still be ended.
func unknownIDError(id string) error {
	if trimPadding(id) == id {
		return ErrOutcomeLost
	}
	text := fmt.Sprintf("the coordinator does not know the transactional ID %s, which has leading or trailing whitespace: "+
		"if that is not part of the ID, trim the stored text and try again", printableID(id))
	return &messageError{text, []error{ErrOutcomeLost}}
}

// ParsePreparedTxn reads the output of [PreparedTxn.String], exactly as it was
// returned. Trim a text that you read from a file: trailing whitespace becomes
// part of the transactional ID, which may contain any character.
func ParsePreparedTxn(s string) (PreparedTxn, error) {
	fields, err := splitText(s)
	if err != nil {
		return PreparedTxn{}, err
	}
	var p PreparedTxn
	var errs []error
	p.ProducerID = parseInt(fields[1], 64, &errs)
	p.ProducerEpoch = int16(parseInt(fields[2], 16, &errs))
	p.TransactionVersion = int16(parseInt(fields[3], 16, &errs))
	p.StartMillis = parseInt(fields[4], 64, &errs)
	switch fields[5] {
	case "":
	case "e":
		p.Empty = true
	default:
		errs = append(errs, fmt.Errorf("invalid flags %.64q", fields[5]))
	}
	if fields[6] != "" {
		p.Witness = parseWitness(fields[6], &errs)
	}
	if fields[0] == prefixV2 {
		p.Spans = fields[7]
		if _, err := spans.Parse(p.Spans); err != nil {
			errs = append(errs, err)
		}
	}
	p.TransactionalID = fields[len(fields)-1]
	if err := p.valid(); err != nil && p != (PreparedTxn{}) {
		errs = append(errs, err)
	}
	if len(errs) > 0 {
		return PreparedTxn{}, parseError("%.64q: %w", s, &messageError{causeText(errors.Join(errs...)), errs})
	}
	return p, nil
}

// splitText returns as many fields as the version of a text has.
func splitText(s string) ([]string, error) {
	prefix, _, _ := strings.Cut(s, ":")
	var count int
	switch trimPadding(prefix) {
	case prefixV1:
		count = fieldsV1
	case prefixV2:
		count = fieldsV2
	default:
		return nil, parseError("%.64q", s)
	}
	if trimmed := trimPadding(prefix); trimmed != prefix {
		return nil, parseError("%.64q has whitespace or a byte order mark around %q: trim the text", s, trimmed)
	}
	fields := strings.SplitN(s, ":", count)
	if len(fields) != count {
		return nil, parseError("%.64q has too few fields: check that your store does not cut it off", s)
	}
	return fields, nil
}

// parseWitness reads the witness field of the text form, and appends any errors to errs.
func parseWitness(s string, errs *[]error) (w Witness) {
	fields := strings.Split(s, ",")
	if len(fields) != 4 {
		*errs = append(*errs, fmt.Errorf("invalid witness %.64q", s))
		return w
	}
	topic, err := base64.RawURLEncoding.Strict().DecodeString(fields[0])
	if err != nil || len(topic) == 0 {
		*errs = append(*errs, fmt.Errorf("invalid witness topic %.64q", fields[0]))
	}
	id, err := hex.DecodeString(fields[1])
	if err != nil || len(id) != len(w.TopicID) {
		*errs = append(*errs, fmt.Errorf("invalid witness topic ID %.64q", fields[1]))
	}
	w.Topic = string(topic)
	copy(w.TopicID[:], id)
	w.Partition = int32(parseInt(fields[2], 32, errs))
	w.Offset = parseInt(fields[3], 64, errs)
	return w
}

// parseInt reads a decimal integer, and appends an error to errs if s is none or needs more than bits.
func parseInt(s string, bits int, errs *[]error) int64 {
	n, err := strconv.ParseInt(s, 10, bits)
	if err != nil {
		*errs = append(*errs, fmt.Errorf("%.64q is not a %d-bit integer", s, bits))
	}
	return n
}

// emptyProducerID replaces the producer ID of an empty prepared transaction. It prevents the following sequence:
//
//  1. A writer prepares an empty transaction, and saves only its producer ID and epoch.
//  2. That transaction ends without an EndTxn, so the next one has the same identity.
//  3. The writer dies halfway through the next transaction, and recovery commits that half.
//
// Bumping the epoch in step 2 would prevent it too. But an InitProducerId erases the coordinator's report of the last
// transaction with records, which a recovery may still need.
const emptyProducerID = -1

// isEmpty reports whether p is Empty, or was built from the identity that Prepare returns for an empty transaction.
// An uninitialized session has that producer ID too, but no epoch.
func (p PreparedTxn) isEmpty() bool {
	hasEmptyIdentity := p.ProducerID == emptyProducerID && p.ProducerEpoch >= 0
	showsWork := p.Witness.Topic != "" || p.StartMillis != 0
	return p.Empty || hasEmptyIdentity && !showsWork
}

// valid returns an error if p cannot name a transaction.
func (p PreparedTxn) valid() error {
	switch {
	case p == PreparedTxn{}:
		return errNonePrepared
	case p.TransactionalID == "":
		return ErrEmptyID
	case p.Empty && p.ProducerID == emptyProducerID:
		return nil
	case p.ProducerID < 0 || p.ProducerEpoch < 0:
		return fmt.Errorf("producer ID %d and epoch %d cannot belong to a transaction", p.ProducerID, p.ProducerEpoch)
	}
	return nil
}

// PreparedState returns the identity in the form of KIP-939,
// "producerId:epoch", like Java's PreparedTxnState.
func (p PreparedTxn) PreparedState() string {
	if p == (PreparedTxn{}) {
		return ""
	}
	return strconv.FormatInt(p.ProducerID, 10) + ":" + strconv.FormatInt(int64(p.ProducerEpoch), 10)
}

// ParsePreparedState reads KIP-939's "producerId:epoch". The rest stays
// unknown: TransactionVersion is -1, and there is no witness. An empty state,
// which means that nothing is prepared, gives the zero value. The producer ID -1,
// which Prepare returns for a transaction without work, gives a result that is Empty.
func ParsePreparedState(transactionalID, state string) (PreparedTxn, error) {
	if state == "" && transactionalID != "" {
		return PreparedTxn{}, nil
	}
	if trimPadding(state) != state {
		return PreparedTxn{}, parseError("%.64q has whitespace or a byte order mark around it: trim the text", state)
	}
	id, epoch, ok := strings.Cut(state, ":")
	var errs []error
	p := PreparedTxn{
		TransactionalID: transactionalID, TransactionVersion: -1,
		ProducerID: parseInt(id, 64, &errs), ProducerEpoch: int16(parseInt(epoch, 16, &errs)),
	}
	p.Empty = p.isEmpty()
	if err := p.valid(); err != nil {
		errs = append(errs, err)
	}
	if !ok || len(errs) > 0 {
		return PreparedTxn{}, parseError("%.64q should be a producer ID and an epoch, such as 4711:3: %w", state, &messageError{causeText(errors.Join(errs...)), errs})
	}
	return p, nil
}

// MarshalText returns the text form; it never fails.
func (p PreparedTxn) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText reads the text form.
func (p *PreparedTxn) UnmarshalText(b []byte) error {
	q, err := ParsePreparedTxn(string(b))
	if err == nil {
		*p = q
	}
	return err
}

// Value returns the text form for database/sql.
func (p PreparedTxn) Value() (driver.Value, error) { return p.String(), nil }

// Scan reads the text form from a database/sql column of text or bytes. NULL
// gives the zero value.
func (p *PreparedTxn) Scan(src any) error {
	switch src := src.(type) {
	case nil:
		*p = PreparedTxn{}
		return nil
	case string:
		return p.UnmarshalText([]byte(src))
	case []byte:
		return p.UnmarshalText(src)
	}
	return parseError("unsupported column type %T", src)
}
