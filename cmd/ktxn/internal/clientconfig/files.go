package clientconfig

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const maxFileSize = 4 << 20

// readFile returns the content of the file that the setting names.
func (s setting) readFile() (content []byte, err error) {
	f, err := os.Open(s.value)
	if err == nil {
		defer f.Close()
		content, err = io.ReadAll(io.LimitReader(f, maxFileSize+1))
	}
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = e.Err
	}
	if len(content) > maxFileSize {
		err = fmt.Errorf("it is larger than %d MiB", maxFileSize>>20)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: cannot read %s: %w", s.source, Quote(s.value), err)
	}
	return content, nil
}

// readText is like readFile for a text file.
func (s setting) readText() (string, error) {
	content, err := s.readFile()
	if err != nil {
		return "", err
	}
	text := decodeText(content)
	if strings.ContainsRune(text, 0) {
		return "", fmt.Errorf("%s: %s is not a text file; save it as UTF-8", s.source, Quote(s.value))
	}
	return text, nil
}

var lineEndings = strings.NewReplacer("\r\n", "\n", "\r", "\n")

// decodeText reads UTF-8, UTF-16 with a byte order mark, or else ISO 8859-1. Its lines end with LF.
func decodeText(content []byte) string {
	// Both decoders replace what they cannot read.
	content, _, _ = transform.Bytes(unicode.BOMOverride(transform.Nop), content)
	if !utf8.Valid(content) {
		content, _ = charmap.ISO8859_1.NewDecoder().Bytes(content)
	}
	return lineEndings.Replace(string(content))
}

// pathOf returns the path in a file: URL, and any other location unchanged.
func pathOf(location string) string {
	u, err := url.Parse(location)
	if err != nil || u.Scheme != "file" {
		return location
	}
	if path := strings.TrimPrefix(u.Path, "/"); filepath.VolumeName(path) != "" { // file:///C:/token
		return path
	}
	return cmp.Or(u.Opaque, u.Path)
}
