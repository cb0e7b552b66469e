package clientconfig

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	jaasProperty      = "sasl.jaas.config"
	loginFileProperty = "java.security.auth.login.config"
)

// loginModule is an entry of a JAAS configuration. The zero value has no options.
type loginModule struct {
	class   string            // without its package
	options map[string]string // those that have not been taken
	from    setting
}

// moduleMechanisms has the SASL mechanisms that each login module serves.
var moduleMechanisms = map[string][]string{
	"PlainLoginModule":       {mechanismPlain},
	"ScramLoginModule":       {mechanismSCRAM256, mechanismSCRAM512},
	"OAuthBearerLoginModule": {mechanismOAuth},
	"IAMLoginModule":         {mechanismIAM},
	"Krb5LoginModule":        {mechanismKerberos},
}

// take removes options that are alternatives, and returns the first that is set.
func (m loginModule) take(alternatives ...string) (found setting) {
	for _, name := range alternatives {
		found = found.or(setting{name, m.options[name], m.from.origin, name + " of " + m.from.source})
		delete(m.options, name)
	}
	return found
}

// loginSource returns sasl.jaas.config, or else the path of the login file in KAFKA_OPTS.
func (s *settings) loginSource() setting {
	// A second equals sign tells Java to read no other file.
	path := pathOf(strings.TrimPrefix(s.systemProperties()[loginFileProperty], "="))
	return s.peek(jaasProperty).or(setting{value: path, origin: fromLoginFile, source: "the login file " + Quote(path) + " in KAFKA_OPTS"})
}

// readLogin returns the login module, if there is one. Among several, it prefers that of the mechanism.
func (s *settings) readLogin(mechanism string) (m loginModule, err error) {
	from := s.loginSource()
	switch {
	case from.origin == fromLoginFile:
		text, err := setting{value: from.value, source: "the login file in KAFKA_OPTS"}.readText()
		if err != nil {
			return m, err
		}
		modules, err := parseLoginFile(text)
		if err != nil {
			return m, fmt.Errorf("%s: %w", from.source, err)
		}
		serves := func(m loginModule) bool { return slices.Contains(moduleMechanisms[m.class], mechanism) }
		m = modules[max(0, slices.IndexFunc(modules, serves))]
		s.expandSystemProperties(m.options)
	case from.isSet():
		m, err = parseJAAS(s.get(jaasProperty).value)
		if err != nil {
			return m, fmt.Errorf("%s: %w", from.source, err)
		}
	}
	m.from = from
	return m, nil
}

var (
	javaArgument  = regexp.MustCompile(`(?:"[^"]*"|'[^']*'|\S)+`)
	quotedSection = regexp.MustCompile(`"([^"]*)"|'([^']*)'`)
)

// systemProperties returns what the -D options in KAFKA_OPTS set.
func (s *settings) systemProperties() map[string]string {
	values := make(map[string]string)
	for _, argument := range javaArgument.FindAllString(s.getenv("KAFKA_OPTS"), -1) {
		if definition, ok := strings.CutPrefix(quotedSection.ReplaceAllString(argument, "$1$2"), "-D"); ok {
			name, value, _ := strings.Cut(definition, "=")
			values[name] = value
		}
	}
	return values
}

// expandSystemProperties replaces ${name} in a login file's options.
func (s *settings) expandSystemProperties(options map[string]string) {
	properties := s.systemProperties()
	pairs := make([]string, 0, 2*len(properties))
	for name, value := range properties {
		pairs = append(pairs, "${"+name+"}", value)
	}
	replacer := strings.NewReplacer(pairs...)
	for name, value := range options {
		options[name] = replacer.Replace(value)
	}
}
