package sharesink

import (
	"errors"
	"fmt"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/shareconsumer"
)

// verdict is what a task has returned for a batch: each record is accepted, retried or
// rejected.
type verdict struct {
	accept []*shareconsumer.Record
	retry  []*shareconsumer.Record
	reject []rejection
	// isFatal means that the error rejects the batch as a whole.
	isFatal bool
	// isMixed means that RecordErrors are joined with another error. The records that they do not name are then in
	// none of the lists, and are put again.
	isMixed bool
	// wasFatal means that the error was fatal, but retryRejected has moved the batch to retry.
	wasFatal bool
	// err is the task's error, or nil if the task has accepted all records.
	err error
	// named has the RecordErrors in err, merged, with the batch's own records as keys. It is nil if err names no record.
	named RecordErrors
}

// verdictOf reads the error of a Put, or of a Flush.
func verdictOf(recs []*shareconsumer.Record, err error) verdict {
	_, panicked := err.(*PanicError) //nolint:errorlint // what it wraps is not the task's verdict
	switch {
	case err == nil:
		return verdict{accept: recs}
	case !panicked && isRetriable(err):
		return verdict{retry: recs, err: err}
	case panicked:
		return verdict{reject: rejectAll(recs, err), isFatal: true, err: err}
	}
	errs, hasOther := recordErrorsIn(err)
	if hasOther && len(errs) == 0 {
		return verdict{reject: rejectAll(recs, err), isFatal: true, err: err}
	}
	errs = errs.withKeysOf(recs)
	v := verdict{isMixed: hasOther}
	for _, rec := range recs {
		recErr, named := errs[rec]
		recErr = member.Usable(recErr)
		switch {
		case !named && v.isMixed: // put again
		case !named:
			v.accept = append(v.accept, rec)
		case isRetriable(recErr):
			v.retry = append(v.retry, rec)
		case recErr == nil:
			v.reject = append(v.reject, rejection{Record: rec, Err: errors.New("the task returned no error for this record")})
		default:
			v.reject = append(v.reject, rejection{Record: rec, Err: recErr})
		}
	}
	namedInBatch := len(v.retry) + len(v.reject)
	switch {
	case namedInBatch < len(errs):
		err = fmt.Errorf("the task returned errors for records that are not in the batch: %w", err)
		return verdict{reject: rejectAll(recs, err), isFatal: true, err: err}
	case namedInBatch > 0:
		v.err = err
		v.named = errs
	}
	return v
}

// recordErrorsIn merges all RecordErrors in the tree of err, and reports whether the tree has any other error.
//
// Suppose that a task returns errors.Join(unreadable, db.Write(rest)) while its database is down. errors.As
// would find only the RecordErrors, and the worker would accept records that nobody has written. The other
// error cannot be fatal either, since it may be just a label, as in fmt.Errorf("%w: %w", ErrPartial, errs).
// Another Put of the remaining records tells the two cases apart.
func recordErrorsIn(err error) (errs RecordErrors, hasOther bool) {
	for link := err; link != nil; link = errors.Unwrap(link) {
		joined, isJoined := link.(interface{ Unwrap() []error })
		if !isJoined {
			continue
		}
		errs = make(RecordErrors)
		hasOther = len(joined.Unwrap()) == 0 // without branches, link is an error of its own
		for _, branch := range joined.Unwrap() {
			named, isOther := recordErrorsIn(branch)
			hasOther = hasOther || isOther
			for rec, recErr := range named {
				if earlier := member.Usable(errs[rec]); earlier != nil {
					recErr = errors.Join(earlier, member.Usable(recErr))
				}
				errs[rec] = recErr
			}
		}
		return errs, hasOther
	}
	errs, isNamed := errors.AsType[RecordErrors](err)
	return errs, !isNamed
}

// errOf returns the part of the task's error that is about recs. That is all of it, unless it also names other records.
func (v verdict) errOf(recs []*shareconsumer.Record) error {
	if len(v.named) == 0 || len(recs) == len(v.named) {
		return v.err
	}
	errs := make(RecordErrors, len(recs))
	for _, rec := range recs {
		errs[rec] = v.named[rec]
	}
	return errs
}

// errOfOne returns the task's error for a record that it has not accepted.
func (v verdict) errOfOne(rec *shareconsumer.Record) error {
	if err := member.Usable(v.named[rec]); err != nil {
		return err
	}
	return v.err
}

func rejectAll(recs []*shareconsumer.Record, err error) []rejection {
	rs := make([]rejection, len(recs))
	for i, rec := range recs {
		rs[i] = rejection{Record: rec, Err: err}
	}
	return rs
}
