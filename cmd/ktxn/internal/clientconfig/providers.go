package clientconfig

import (
	"cmp"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// reference matches ${provider:key} and ${provider:path:key}.
var reference = regexp.MustCompile(`\$\{([^:}]*):(?:([^:}]*):)?([^}]*)\}`)

// resolve replaces the references to config providers (KIP-421) in a value. As in Java, one to an
// undeclared provider stays, since it may be part of a password.
func (s *settings) resolve(from setting) string {
	return strings.TrimSpace(reference.ReplaceAllStringFunc(from.value, func(text string) string {
		m := reference.FindStringSubmatch(text)
		if !slices.Contains(splitList(s.peek("config.providers").value), m[1]) {
			s.notef("the ${...} in %s was not replaced, because config.providers does not list its provider", from.source)
			return text
		}
		value, err := s.provide("config.providers."+m[1], m[2], m[3])
		if err != nil && s.providerErr == nil {
			s.providerErr = fmt.Errorf("%s: %w; correct that, or override the property with %s", from.source, err, variableOf(from.property))
		}
		if value != strings.TrimSpace(value) && text != from.value {
			s.notef("the value of %s in %s begins or ends with white space, which Java keeps too", text, from.source)
		}
		return value
	}))
}

// provide returns a value of the provider whose properties begin with prefix.
func (s *settings) provide(prefix, path, key string) (string, error) {
	class, allowedPaths := s.peek(prefix+".class"), s.peek(prefix+".param.allowed.paths")
	switch simpleName(class.value) {
	case "EnvVarConfigProvider":
		return s.provideVariable(key, s.peek(prefix+".param.allowlist.pattern"))
	case "DirectoryConfigProvider":
		return readAllowed(setting{value: filepath.Join(path, key), source: prefix}, allowedPaths)
	case "FileConfigProvider":
		text, err := readAllowed(setting{value: path, source: prefix}, allowedPaths)
		if err != nil {
			return "", err
		}
		values, err := parseProperties(text)
		if err != nil {
			return "", fmt.Errorf("%s: %w", Quote(path), err)
		}
		if value, ok := values[key]; ok {
			return value, nil
		}
		return "", fmt.Errorf("%s has no property %q", Quote(path), key)
	}
	return "", fmt.Errorf("%s.class is %s, but must be Kafka's FileConfigProvider, DirectoryConfigProvider or EnvVarConfigProvider", prefix, Quote(class.value))
}

func (s *settings) provideVariable(name string, allowed setting) (string, error) {
	switch ok, err := regexp.MatchString("^(?:"+cmp.Or(allowed.value, ".*")+")$", name); {
	case err != nil:
		return "", fmt.Errorf("%s is not a valid regular expression", allowed.source)
	case !ok:
		return "", fmt.Errorf("%s does not allow the variable %q", allowed.source, name)
	case s.getenv(name) == "":
		return "", fmt.Errorf("the variable %q is not set", name)
	}
	return s.getenv(name), nil
}

func readAllowed(file, allowed setting) (string, error) {
	containsFile := func(dir string) bool {
		rest, err := filepath.Rel(dir, file.value)
		return err == nil && filepath.IsLocal(rest)
	}
	if allowed.isSet() && !slices.ContainsFunc(splitList(allowed.value), containsFile) {
		return "", fmt.Errorf("%s does not allow %s", allowed.source, Quote(file.value))
	}
	return file.readText()
}

// splitList returns the items of a list with commas.
func splitList(list string) (items []string) {
	for item := range strings.SplitSeq(list, ",") {
		item = strings.TrimSpace(item)
		if item != "" {
			items = append(items, item)
		}
	}
	return items
}

// simpleName returns a Java class's name without its package, which differs in shaded jars.
func simpleName(class string) string { return class[strings.LastIndex(class, ".")+1:] }
