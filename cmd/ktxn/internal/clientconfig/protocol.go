package clientconfig

import (
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// protocol is a value of security.protocol.
type protocol string

// Protocols are the values of security.protocol.
var Protocols = []string{"PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"}

func (p protocol) hasTLS() bool  { return strings.HasSuffix(string(p), "SSL") }
func (p protocol) hasSASL() bool { return strings.HasPrefix(string(p), "SASL") }

// protocol returns the security protocol. prefix is the one in front of a seed, if any.
func (s *settings) protocol(prefix protocol) (protocol, error) {
	given := s.get("security.protocol")
	forTLS := s.peek(slices.Concat(trustProperties, certProperties, keyProperties)...)
	forSASL := s.peek(jaasProperty, "sasl.username", "sasl.password", "sasl.mechanism", "sasl.mechanisms", tokenFileProperty, tokenCommandProperty)
	p := protocol(strings.ToUpper(given.value))
	switch {
	case given.isSet() && !slices.Contains(Protocols, string(p)):
		return "", fmt.Errorf("%s is %s; it must be one of %s", given.source, Quote(given.value), strings.Join(Protocols, ", "))
	case given.isSet():
	case prefix != "":
		p = prefix
	case forSASL.isSet(): // a password is sent without TLS only on request
		return s.impliedProtocol("SASL_SSL", forSASL), nil
	case forTLS.isSet():
		return s.impliedProtocol("SSL", forTLS), nil
	default:
		return "PLAINTEXT", nil
	}
	// Java ignores unused properties, so a file may have them.
	overrides := func(other setting) bool { return other.origin > fromFile && other.origin >= given.origin }
	switch {
	case prefix.hasTLS() && !p.hasTLS(), prefix.hasSASL() && !p.hasSASL():
		return "", fmt.Errorf("a broker is written with %s://, but %s is %s; change one of them", prefix, given.source, p)
	case overrides(forTLS) && !p.hasTLS():
		return "", fmt.Errorf("%s has no effect with %s; set --security-protocol to SSL or SASL_SSL", forTLS.source, p)
	case overrides(forSASL) && !p.hasSASL():
		return "", fmt.Errorf("%s has no effect with %s; set --security-protocol to SASL_SSL or SASL_PLAINTEXT", forSASL.source, p)
	}
	return p, nil
}

// impliedProtocol notes why p was chosen. There is no fallback to PLAINTEXT, Java's default, since whoever
// can break a handshake could then turn TLS off.
func (s *settings) impliedProtocol(p protocol, reason setting) protocol {
	s.notef("%s was chosen because %s is set and security.protocol is not", p, reason.source)
	return p
}

const kcatBrokers = "metadata.broker.list"

var errNoBrokers = errors.New("no brokers are given; set --brokers or KTXN_BROKERS, or bootstrap.servers in the file of --command-config")

var brokerHost = regexp.MustCompile(`^[\w.:%-]+$`)

// parseBrokers reads bootstrap.servers, whose entries may begin with a listener's name.
func parseBrokers(brokers setting) (seeds []string, prefix protocol, _ error) {
	for entry := range strings.SplitSeq(brokers.value, ",") {
		entry = strings.TrimSpace(entry)
		if entry == "" {
			continue
		}
		addr := entry
		if name, rest, ok := strings.Cut(entry, "://"); ok {
			addr = rest
			name = strings.ToUpper(name)
			if slices.Contains(Protocols[1:], name) {
				prefix = protocol(name)
			}
		}
		if brokers.property == kcatBrokers && !strings.Contains(addr, ":") {
			addr += ":9092"
		}
		host, port, _ := net.SplitHostPort(addr)
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || !brokerHost.MatchString(host) {
			return nil, "", fmt.Errorf("%s has %s; write brokers as host:port, separated by commas and without quotes", brokers.source, Quote(entry))
		}
		seeds = append(seeds, addr)
	}
	if len(seeds) == 0 {
		return nil, "", errNoBrokers
	}
	return seeds, prefix, nil
}
