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
	accept   []*shareconsumer.Record
	retry    []*shareconsumer.Record
	reject   []rejection
	fatal    bool         // the error rejects the batch as a whole
	isMixed  bool         // the error is more than RecordErrors, so the records that it does not name are put again
	wasFatal bool         // the error was fatal, but the batch is retried
	err      error        // of the task; nil if it has accepted all
	named    RecordErrors // err, if it names records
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
		return verdict{reject: rejectAll(recs, err), fatal: true, err: err}
	}
	errs, hasOther := recordErrorsIn(err)
	if hasOther && len(errs) == 0 {
		return verdict{reject: rejectAll(recs, err), fatal: true, err: err}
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
	switch named := len(v.retry) + len(v.reject); {
	case named < len(errs):
		err = fmt.Errorf("the task returned errors for records that are not in the batch: %w", err)
		return verdict{reject: rejectAll(recs, err), fatal: true, err: err}
	case named > 0:
		v.err, v.named = err, errs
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
		errs, hasOther = make(RecordErrors), len(joined.Unwrap()) == 0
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

// errOf returns the task's error for some of the records only.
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
