// Package offsetmeta is the format of the metadata that a loop commits with an offset. It is specified
// in docs/internals/formats.md.
//
// The text never grows when the offset advances, which is why the offset has a fixed width. Otherwise
// metadata that just fits at offset 999 would be rejected at 1000, and no gap could be closed.
package offsetmeta

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Metadata is valid only for the topic and the committed offset that it names.
type Metadata struct {
	TopicID  [16]byte // zero if unknown
	Offset   int64
	Finished scheduler.Finished // none of it is before Offset
	// Sections has the values of all other sections by their names.
	Sections map[string]string
}

// The errors of Decode.
var (
	ErrVersion = errors.New("the offset's metadata has an unknown version")
	ErrDamaged = errors.New("the offset's metadata is damaged")
)

const (
	prefix      = "ktxn/"
	version     = "1"
	bindingSize = 16 + 8
)

var (
	// kgo commits its member ID as metadata, and that begins with any client ID. So the prefix alone
	// does not make a text ours.
	headPattern    = regexp.MustCompile(`^` + prefix + `([0-9]+)(;|$)`)
	sectionPattern = regexp.MustCompile(`^[a-z0-9]+=[!-~]*$`)
	encoding       = base64.RawURLEncoding
)

// IsEmpty reports whether there is nothing to store.
func (m Metadata) IsEmpty() bool { return len(m.Finished.Ranges) == 0 && len(m.Sections) == 0 }

// Encode returns "" if m is empty.
func (m Metadata) Encode() string {
	if m.IsEmpty() {
		return ""
	}
	binding := binary.BigEndian.AppendUint64(m.TopicID[:], uint64(m.Offset))
	fields := []string{prefix + version, encoding.EncodeToString(binding)}
	if len(m.Finished.Ranges) > 0 {
		fields = append(fields, gapsSection+"="+encodeGaps(m.Offset, m.Finished))
	}
	for _, name := range slices.Sorted(maps.Keys(m.Sections)) {
		fields = append(fields, name+"="+m.Sections[name])
	}
	return withChecksum(fields)
}

func withChecksum(fields []string) string {
	text := strings.Join(fields, ";")
	return fmt.Sprintf("%s;%08x", text, crc32.ChecksumIEEE([]byte(text)))
}

// Decode returns empty metadata for a text that another program has written.
func Decode(text string) (Metadata, error) {
	text = strings.Trim(text, " \t\r\n\ufeff") // offsets may have been restored from a file
	head := headPattern.FindStringSubmatch(text)
	if head == nil {
		return Metadata{}, nil
	}
	if head[1] != version {
		return Metadata{}, fmt.Errorf("%w, %.20s", ErrVersion, head[1])
	}
	fields := strings.Split(text, ";")
	if fields = fields[:len(fields)-1]; len(fields) < 2 || withChecksum(fields) != text {
		return Metadata{}, fmt.Errorf("%w: wrong checksum", ErrDamaged)
	}
	m, err := decodeFields(fields[1], fields[2:])
	if err != nil {
		return Metadata{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return m, nil
}

func decodeFields(binding string, sections []string) (m Metadata, _ error) {
	raw, err := encoding.DecodeString(binding)
	if err != nil || len(raw) != bindingSize {
		return m, errors.New("invalid topic ID and offset")
	}
	m = Metadata{TopicID: [16]byte(raw), Offset: int64(binary.BigEndian.Uint64(raw[16:])), Sections: make(map[string]string)}
	if m.Offset < 0 {
		return m, errors.New("negative offset")
	}
	for _, section := range sections {
		name, value, _ := strings.Cut(section, "=")
		if _, isRepeated := m.Sections[name]; isRepeated || !sectionPattern.MatchString(section) {
			return m, fmt.Errorf("invalid or repeated section %.20q", name)
		}
		m.Sections[name] = value
	}
	if value, ok := m.Sections[gapsSection]; ok {
		delete(m.Sections, gapsSection)
		m.Finished, err = decodeGaps(m.Offset, value)
	}
	return m, err
}
