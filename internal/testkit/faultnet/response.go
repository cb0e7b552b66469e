package faultnet

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const unsupportedVersion = 35

// buildResponse returns the frame of a response to req with the fault's code.
func (n *Net) buildResponse(req Request, f *Fault) ([]byte, error) {
	n.mu.Lock()
	brokers := n.brokers
	n.mu.Unlock()
	kreq, err := req.Decode()
	if err != nil {
		return nil, fmt.Errorf("faultnet: cannot build a response without the decoded request: %w", err)
	}
	resp := ErrorResponse(kreq, f.Code, brokers...)
	if f.Edit != nil {
		f.Edit(kreq, resp)
	}
	body := resp.AppendTo(nil)
	if f.Code != 0 && f.Edit == nil && !carriesError(resp, body, f.Code) {
		return nil, fmt.Errorf("faultnet: the response to this %s v%d has no error code field",
			kmsg.NameForKey(req.Key), req.Version)
	}
	return responseFrame(req.CorrelationID, req.flexibleResponse(), body), nil
}

// ErrorResponse returns a response to req, in the same version, with code in every error code
// field that the protocol has for that request. brokers is the broker list of a Metadata
// response.
func ErrorResponse(req kmsg.Request, code int16, brokers ...kmsg.MetadataResponseBroker) kmsg.Response {
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	fillErrors(req, resp, code)
	fillBrokerDefaults(resp, code, brokers)
	return resp
}

// rewriteResponse applies the fault's Code and Edit to the broker's response.
func (n *Net) rewriteResponse(ex *exchange, frame []byte) ([]byte, error) {
	req := n.snapshot(ex.rec)
	body := frame[8:]
	if req.flexibleResponse() {
		body = stripTags(body)
	}
	resp, err := decodeResponse(ex.req, body)
	if err != nil {
		return nil, err
	}
	if ex.hit.Code != 0 {
		overwriteErrors(resp, ex.hit.Code)
	}
	if ex.hit.Edit != nil {
		ex.hit.Edit(ex.req, resp)
	}
	return responseFrame(req.CorrelationID, req.flexibleResponse(), resp.AppendTo(nil)), nil
}

// fillBrokerDefaults sets the other fields to the values that brokers send with an error.
func fillBrokerDefaults(resp kmsg.Response, code int16, brokers []kmsg.MetadataResponseBroker) {
	switch resp := resp.(type) {
	case *kmsg.ApiVersionsResponse:
		if code == unsupportedVersion {
			// A client of any version can read version 0, which says which one to use.
			key := kmsg.NewApiVersionsResponseApiKey()
			key.ApiKey = resp.Key()
			key.MaxVersion = max(0, resp.GetVersion()-1)
			resp.ApiKeys = append(resp.ApiKeys, key)
			resp.SetVersion(0)
		}
	case *kmsg.MetadataResponse:
		// From a response without brokers, a client would conclude that there are none.
		resp.Brokers = slices.Clone(brokers)
	case *kmsg.ProduceResponse:
		for i := range resp.Topics {
			for j := range resp.Topics[i].Partitions {
				resp.Topics[i].Partitions[j].BaseOffset = -1
			}
		}
	case *kmsg.FindCoordinatorResponse:
		resp.NodeID, resp.Port = -1, -1
		for i := range resp.Coordinators {
			resp.Coordinators[i].NodeID, resp.Coordinators[i].Port = -1, -1
		}
	case *kmsg.InitProducerIDResponse:
		resp.ProducerID, resp.ProducerEpoch = -1, -1
	}
}
