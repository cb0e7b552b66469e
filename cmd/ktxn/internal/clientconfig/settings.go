package clientconfig

import (
	"fmt"
	"strconv"
	"strings"
)

// FileProperty names the properties file, which itself cannot set it.
const FileProperty = "command.config"

// origin is where a setting comes from. A greater one wins.
type origin int

const (
	fromLoginFile origin = iota + 1
	fromFile
	fromEnvironment
	fromFlag
)

// setting is the value of a property. The zero value means that it is not set.
type setting struct {
	property, value string
	origin          origin
	source          string // its name for the user: a flag, a variable, or the property and its file
}

func (s setting) isSet() bool { return s.origin != 0 }

// or returns the setting with the stronger origin, and s if they are equally strong.
func (s setting) or(other setting) setting {
	if other.value != "" && other.origin > s.origin {
		return other
	}
	return s
}

// settings are the connection's properties.
type settings struct {
	flags  map[string]Flag
	getenv func(string) string
	file   map[string]string
	path   string

	login       loginModule
	used        map[string]bool // the properties that get was called with
	caveats     []string        // what may explain a failed connection
	providerErr error           // about the first value that get could not resolve; it causes any later error
}

func loadSettings(flags map[string]Flag, getenv func(string) string) (*settings, error) {
	s := &settings{flags: flags, getenv: getenv, used: make(map[string]bool)}
	config := s.get(FileProperty)
	if !config.isSet() {
		return s, nil
	}
	text, err := config.readText()
	if err != nil {
		return nil, err
	}
	s.path = config.value
	return s, s.parseFile(s.escapeKcatValues(text))
}

func (s *settings) parseFile(text string) (err error) {
	s.file, err = parseProperties(text)
	if err != nil {
		return fmt.Errorf("%s: %w", s.path, err)
	}
	for name, value := range s.file {
		s.file[name] = strings.TrimSpace(value) // as Kafka does
	}
	if value, ok := s.file[hostnameProperty]; ok && value == "" {
		s.file[hostnameProperty] = "none"
	}
	return nil
}

// peek returns the setting with the strongest origin among properties that are alternatives.
func (s *settings) peek(alternatives ...string) (found setting) {
	for _, p := range alternatives {
		flag := s.flags[p]
		found = found.or(setting{p, flag.Value, fromFlag, "--" + flag.Name})
		for _, name := range []string{flag.Name, p} {
			if name != "" {
				variable := variableOf(name)
				found = found.or(setting{p, s.getenv(variable), fromEnvironment, variable})
			}
		}
		found = found.or(setting{p, s.file[p], fromFile, p + " in " + s.path})
	}
	return found
}

// get is like peek, but marks the properties as used, and resolves references to config providers.
func (s *settings) get(alternatives ...string) setting {
	for _, p := range alternatives {
		s.used[p] = true
	}
	found := s.peek(alternatives...)
	if found.origin == fromFile {
		found.value = s.resolve(found)
	}
	return found
}

// variableOf returns the environment variable of a flag or property.
func variableOf(name string) string {
	return "KTXN_" + strings.ToUpper(strings.NewReplacer(".", "_", "-", "_").Replace(name))
}

// Quote quotes a value for an error, unless it may hold a secret: a stray backslash
// joins the next property to it, and a key or a JWT may be given in place of its file.
func Quote(value string) string {
	if len(value) > 255 || strings.HasPrefix(value, "eyJ") || strings.ContainsAny(value, "=@\n") || strings.Contains(value, "-----") || strings.Contains(value, "password") {
		return "a value that is not shown because it may hold a secret"
	}
	return strconv.Quote(value)
}
