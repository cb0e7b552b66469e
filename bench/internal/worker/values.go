package worker

import (
	"fmt"
	"os"
)

// values is the payload, cut into the values of records.
type values struct {
	all      [][]byte // wraps around to the first values, so that a transaction is one slice
	distinct int
	perTxn   int
}

func readValues(job Job) (values, error) {
	if job.Records == 0 {
		return values{}, nil
	}
	payload, err := os.ReadFile(job.Payload)
	if err != nil {
		return values{}, err
	}
	if job.Size < 1 || job.Size > len(payload) {
		return values{}, fmt.Errorf("%s has no value of %d bytes", job.Payload, job.Size)
	}
	v := values{distinct: len(payload) / job.Size, perTxn: job.Records}
	v.all = make([][]byte, v.distinct+v.perTxn)
	for i := range v.all {
		v.all[i] = payload[i%v.distinct*job.Size:][:job.Size]
	}
	return v, nil
}

// transaction returns the values of a producer's nth transaction.
func (v values) transaction(n int) [][]byte {
	return v.all[n*v.perTxn%v.distinct:][:v.perTxn]
}
