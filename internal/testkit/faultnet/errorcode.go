package faultnet

import (
	"reflect"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fillErrors sets code in every error code field of resp: at the top level, and in one
// element for each topic, partition, group, transaction, coordinator or resource in req.
//
// It relies on kmsg using the same field names in requests and responses, so it works for
// every key and version.
func fillErrors(req kmsg.Request, resp kmsg.Response, code int16) {
	q, r := structOf(req), structOf(resp)
	if !q.IsValid() || !r.IsValid() {
		return
	}
	items := 0
	if !topOnly(resp.Key(), code) {
		items = fillElements(q, r, code)
	}
	if items == 0 || !elementsFirst(resp.Key()) {
		setInt16(r, "ErrorCode", code)
	}
}

// elementsFirst reports whether a key's top-level code is about the session or the
// connection. A client that finds one there ignores the rest of the response.
func elementsFirst(key int16) bool {
	switch key {
	case fetchKey, metadataKey, shareFetchKey, shareAcknowledgeKey:
		return true
	}
	return false
}

// topOnly reports whether a response of this key carries code only at the top level.
func topOnly(key, code int16) bool {
	switch code {
	case 70, 71, 106, // fetch session: not found, epoch, topic ID
		122, 123, 133, // share session: not found, epoch, limit
		25, 30, 35: // unknown member, group authorization, unsupported version
		return elementsFirst(key)
	}
	return false
}

// sources maps response fields to the corresponding request fields, where the names differ.
var sources = map[string][]string{
	"Topics":            {"TopicNames"},       // DeleteTopics up to v5
	"Groups":            {"GroupIDs"},         // ShareGroupDescribe
	"Coordinators":      {"CoordinatorKeys"},  // FindCoordinator
	"TransactionStates": {"TransactionalIDs"}, // DescribeTransactions
	"Results":           {"Creations", "Filters", "Users", "FeatureUpdates", "Upsertions"},
}

// identity lists the fields that a response element copies from the request element.
var identity = []string{
	"Topic", "TopicID", "Partition", "Group", "GroupID", "TransactionalID", "ProducerID",
	"MemberID", "InstanceID", "ResourceType", "ResourceName", "Name", "User", "Feature",
}

// fillElements adds an element to r for each element of q, and returns the number of error
// codes it set.
func fillElements(q, r reflect.Value, code int16) int {
	set := 0
	for _, f := range reflect.VisibleFields(r.Type()) {
		if !f.IsExported() || f.Type.Kind() != reflect.Slice || f.Type.Elem().Kind() != reflect.Struct {
			continue
		}
		from := source(q, f.Name)
		into, err := r.FieldByIndexErr(f.Index)
		if err != nil || !from.IsValid() {
			continue
		}
		for i := range from.Len() {
			el := reflect.New(f.Type.Elem())
			if d, ok := reflect.TypeAssert[interface{ Default() }](el); ok {
				d.Default()
			}
			requested := reflect.Indirect(from.Index(i))
			if requested.Kind() == reflect.Struct {
				copyIdentity(requested, el.Elem())
				set += fillElements(requested, el.Elem(), code)
			} else {
				setFirst(el.Elem(), requested)
			}
			setInt16(el.Elem(), "AcknowledgeErrorCode", code) // of a ShareFetch: nothing is applied
			if setInt16(el.Elem(), "ErrorCode", code) {
				set++
			}
			into.Set(reflect.Append(into, el.Elem()))
		}
	}
	return set
}

// source returns the slice of q that corresponds to the named response field.
func source(q reflect.Value, name string) reflect.Value {
	for _, name := range append([]string{name}, sources[name]...) {
		if v := field(q, name); v.IsValid() && v.Kind() == reflect.Slice && v.Len() > 0 {
			return v
		}
	}
	return reflect.Value{}
}

func copyIdentity(from, to reflect.Value) {
	for _, name := range identity {
		src, dst := field(from, name), field(to, name)
		if src.IsValid() && dst.IsValid() && src.Type() == dst.Type() {
			dst.Set(src)
		}
	}
}

// setFirst stores ID, an element of a request's list of scalars, in the first field of the
// same type other than ErrorCode.
func setFirst(to, id reflect.Value) {
	for i := range to.NumField() {
		f := to.Type().Field(i)
		if f.IsExported() && f.Type == id.Type() && f.Name != "ErrorCode" {
			to.Field(i).Set(id)
			return
		}
	}
}

// overwriteErrors sets every ErrorCode in resp.
func overwriteErrors(resp kmsg.Response, code int16) {
	eachError(structOf(resp), func(f reflect.Value) { f.SetInt(int64(code)) })
}

// ErrorCodes returns every error code in resp, including zeros.
func ErrorCodes(resp kmsg.Response) []int16 {
	var codes []int16
	eachError(structOf(resp), func(f reflect.Value) { codes = append(codes, int16(f.Int())) })
	return codes
}

// carriesError reports whether the code survives encoding resp in its version.
func carriesError(resp kmsg.Response, encoded []byte, code int16) bool {
	again := resp.RequestKind().ResponseKind()
	again.SetVersion(resp.GetVersion())
	if again.ReadFrom(encoded) != nil {
		return false
	}
	found := false
	eachError(structOf(again), func(f reflect.Value) { found = found || f.Int() == int64(code) })
	return found
}

// eachError calls fn with every ErrorCode at and below r.
func eachError(r reflect.Value, fn func(reflect.Value)) {
	if !r.IsValid() {
		return
	}
	if f := field(r, "ErrorCode"); f.IsValid() && f.Kind() == reflect.Int16 && f.CanSet() {
		fn(f)
	}
	for _, f := range reflect.VisibleFields(r.Type()) {
		v, err := r.FieldByIndexErr(f.Index)
		if err != nil || !f.IsExported() || v.Kind() != reflect.Slice || f.Type.Elem().Kind() != reflect.Struct {
			continue
		}
		for i := range v.Len() {
			eachError(v.Index(i), fn)
		}
	}
}

func structOf(v any) reflect.Value {
	p := reflect.ValueOf(v)
	if p.Kind() != reflect.Pointer || p.IsNil() || p.Elem().Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return p.Elem()
}

// field returns a field of v, also an embedded one; invalid if there is none.
func field(v reflect.Value, name string) reflect.Value {
	f, ok := v.Type().FieldByName(name)
	if !ok || !f.IsExported() {
		return reflect.Value{}
	}
	found, err := v.FieldByIndexErr(f.Index)
	if err != nil {
		return reflect.Value{}
	}
	return found
}

func setInt16(v reflect.Value, name string, to int16) bool {
	f := field(v, name)
	if !f.IsValid() || f.Kind() != reflect.Int16 || !f.CanSet() {
		return false
	}
	f.SetInt(int64(to))
	return true
}
