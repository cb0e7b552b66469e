package wire

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ErrLeftOver is returned by ReadFrom if a message has trailing bytes, which means that the
// sender uses a different layout.
var ErrLeftOver = errors.New("wire: message is longer than its layout")

// appendTags is the counterpart of kmsg.ReadTags. kmsg does not export its own.
func appendTags(dst []byte, tags *kmsg.Tags) []byte {
	dst = kbin.AppendUvarint(dst, uint32(tags.Len()))
	tags.Each(func(key uint32, val []byte) {
		dst = kbin.AppendUvarint(dst, key)
		dst = kbin.AppendUvarint(dst, uint32(len(val)))
		dst = append(dst, val...)
	})
	return dst
}

// finish reads the tags at the end of a message. It returns an error if the message was
// too short for its layout, or too long.
func finish(b *kbin.Reader, tags *kmsg.Tags) error {
	*tags = kmsg.ReadTags(b)
	if err := b.Complete(); err != nil {
		return err
	}
	if len(b.Src) > 0 {
		return ErrLeftOver
	}
	return nil
}

func appendArray[T any](dst []byte, elems []T, appendElem func([]byte, *T) []byte) []byte {
	dst = kbin.AppendCompactArrayLen(dst, len(elems))
	for i := range elems {
		dst = appendElem(dst, &elems[i])
	}
	return dst
}

// readArray reads an array, treating null as empty. Each element takes at least minSize
// bytes, so a length that cannot fit in the rest of the message is rejected before
// allocating.
func readArray[T any](b *kbin.Reader, minSize int, readElem func(*kbin.Reader, *T)) []T {
	n := int(b.CompactArrayLen())
	if n > len(b.Src)/minSize {
		b.Span(len(b.Src) + 1) // marks the reader as short of data
		return nil
	}
	if n <= 0 {
		return nil
	}
	elems := make([]T, n)
	for i := range elems {
		readElem(b, &elems[i])
	}
	return elems
}

func appendInt8(dst []byte, v *int8) []byte   { return kbin.AppendInt8(dst, *v) }
func readInt8(b *kbin.Reader, v *int8)        { *v = b.Int8() }
func appendInt32(dst []byte, v *int32) []byte { return kbin.AppendInt32(dst, *v) }
func readInt32(b *kbin.Reader, v *int32)      { *v = b.Int32() }
