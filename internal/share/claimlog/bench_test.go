package claimlog_test

import (
	"fmt"
	"testing"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// nthClaim returns a claim on the nth hundred records.
func nthClaim(n int64) *claimlog.Claim {
	return claimOf(claimlog.Range{First: 100 * n, Last: 100*n + 99})
}

// BenchmarkValidate measures the validation of a claim that may commit. Each other member has
// committed one claim and has another one open.
func BenchmarkValidate(b *testing.B) {
	for _, others := range []int64{1, 64} {
		b.Run(fmt.Sprintf("others=%d", others), func(b *testing.B) {
			v := claimlog.NewView(0, 0)
			v.Advance("g", part, claimlog.Progress{Start: 100, Finished: 100})
			for id := int64(1); id <= others; id++ {
				v.Record(v.Next(), id, claimlog.Record{Claim: nthClaim(2 * id)})
				v.Marker(v.Next(), id, true)
				v.Record(v.Next(), id, claimlog.Record{Claim: nthClaim(2*id - 1)})
			}
			own, offset := nthClaim(2*others+1), v.Next()
			v.Record(offset, 0, claimlog.Record{Claim: own})
			b.ReportAllocs()
			for b.Loop() {
				if !v.Validate(own, 0, offset).MayCommit() {
					b.Fatal("the claim is rejected")
				}
			}
		})
	}
}

// BenchmarkClaim measures the whole life of a claim: it is encoded, read, validated and committed.
func BenchmarkClaim(b *testing.B) {
	v := claimlog.NewView(0, 0)
	b.ReportAllocs()
	for n := int64(0); b.Loop(); n++ {
		own, offset := nthClaim(n), v.Next()
		r, err := claimlog.Decode(claimlog.Record{Claim: own}.Encode())
		if err != nil {
			b.Fatal(err)
		}
		v.Record(offset, 1, r)
		if !v.Validate(own, 1, offset).MayCommit() {
			b.Fatal("the claim is rejected")
		}
		v.Marker(v.Next(), 1, true)
	}
}
