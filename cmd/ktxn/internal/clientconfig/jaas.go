package clientconfig

import (
	"bytes"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var (
	// jaasToken matches white space, a comment, punctuation (1), a quoted string (2, 3) or a word (4).
	jaasToken = regexp.MustCompile(`^(?s:[\x00- ]+|/\*.*?\*/|/[^\n]*|([=;{}])|"((?:[^"\\\n]|\\.)*)"|'((?:[^'\\\n]|\\.)*)'|([^\x00- =;{}"'/]+))`)
	// jaasValue matches an option's value without quotes, in which braces are not punctuation.
	jaasValue  = regexp.MustCompile(`^[^\x00- =;"'/]+`)
	jaasEscape = regexp.MustCompile(`(?s)\\(?:[0-3][0-7]{2}|[0-7]{1,2}|.)`)
	jaasClass  = regexp.MustCompile(`^[\w.]+LoginModule$`)

	// The grammar, in terms of the shape that scanJAAS returns.
	moduleShape    = regexp.MustCompile(`ww(w=w)*;`)
	sectionShape   = regexp.MustCompile(`w\{(` + moduleShape.String() + `)*\};`)
	loginFileShape = regexp.MustCompile(`^(` + sectionShape.String() + `)*$`)

	// These errors quote nothing, because any token may be part of a password.
	errJAAS      = errors.New(`it must read MODULE required username="..." password="..."; with the semicolon, and with a backslash at the end of each line but the last`)
	errLoginFile = errors.New(`it must read KafkaClient { MODULE required username="..." password="..."; }; with both semicolons, and with // rather than # before a comment`)
)

// parseJAAS returns the login module in sasl.jaas.config.
func parseJAAS(config string) (loginModule, error) {
	tokens, shape := scanJAAS(config)
	if shape == "" || moduleShape.FindString(shape) != shape || !jaasClass.MatchString(tokens[0]) {
		return loginModule{}, errJAAS
	}
	return moduleOf(tokens), nil
}

// parseLoginFile returns the modules of the section KafkaClient, at least one.
func parseLoginFile(text string) (modules []loginModule, _ error) {
	tokens, shape := scanJAAS(text)
	if !loginFileShape.MatchString(shape) {
		return nil, errLoginFile
	}
	for _, section := range sectionShape.FindAllStringIndex(shape, -1) {
		start, end := section[0], section[1]
		if tokens[start] != "KafkaClient" {
			continue
		}
		for _, module := range moduleShape.FindAllStringIndex(shape[start:end], -1) {
			modules = append(modules, moduleOf(tokens[start+module[0]:start+module[1]]))
		}
	}
	if len(modules) == 0 {
		return nil, errors.New("it has no section KafkaClient with a login module; add one, or set " + jaasProperty)
	}
	return modules, nil
}

// moduleOf converts tokens that match moduleShape.
func moduleOf(tokens []string) loginModule {
	m := loginModule{class: simpleName(tokens[0]), options: make(map[string]string)}
	for option := range slices.Chunk(tokens[2:len(tokens)-1], 3) {
		m.options[option[0]] = option[2]
	}
	return m
}

// scanJAAS splits text into tokens. The shape has one byte for each: w for a word or string, or else
// the punctuation. It ends with ? if a string is not closed.
func scanJAAS(text string) (tokens []string, _ string) {
	var shape []byte
	for text != "" {
		m := jaasToken.FindStringSubmatch(text)
		if m == nil {
			return tokens, string(shape) + "?"
		}
		token := m[0]
		switch {
		case bytes.HasSuffix(shape, []byte("=")) && jaasValue.MatchString(text):
			token = jaasValue.FindString(text)
			tokens, shape = append(tokens, token), append(shape, 'w')
		case m[1] != "":
			tokens, shape = append(tokens, token), append(shape, token[0])
		case m[4] != "", token[0] == '"', token[0] == '\'':
			tokens, shape = append(tokens, m[4]+jaasEscape.ReplaceAllStringFunc(m[2]+m[3], unescapeJAAS)), append(shape, 'w')
		}
		text = text[len(token):]
	}
	return tokens, string(shape)
}

// unescapeJAAS decodes one escape sequence of Java's StreamTokenizer.
func unescapeJAAS(sequence string) string {
	rest := sequence[1:]
	if code, err := strconv.ParseUint(rest, 8, 8); err == nil {
		return string(rune(code))
	}
	if i := strings.Index("abfnrtv", rest); i >= 0 {
		return "\a\b\f\n\r\t\v"[i : i+1]
	}
	return rest
}
