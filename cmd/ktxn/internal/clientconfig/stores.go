package clientconfig

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"software.sslmate.com/src/go-pkcs12"
)

// certStore is the content of a trust store or key store.
type certStore struct {
	certs   []*x509.Certificate
	issuers []*x509.Certificate // the rest of the chains of a JKS store's keys, which Java does not trust
	keys    []lockedKey
}

// lockedKey returns a private key as DER. The keys of a trust store are never unlocked.
type lockedKey func(storePassword) ([]byte, error)

// storePassword is the password of a store or key, and where the user can set it.
type storePassword struct{ value, where string }

func (s *settings) storePassword(property string) storePassword {
	return storePassword{s.get(property).value, property + " or " + variableOf(property)}
}

func (p storePassword) wrong() error {
	return errors.New("the password is wrong or missing; set " + p.where)
}

// readRoots returns the authorities in a store or directory, or nil for those of the system.
func readRoots(from setting, password storePassword) (*x509.CertPool, error) {
	if !from.isSet() || strings.HasSuffix(from.property, ".ca.location") && from.value == "probe" {
		return nil, nil //nolint:nilnil // as in tls.Config
	}
	read := readStore
	if info, err := os.Stat(from.value); err == nil && info.IsDir() {
		read = readDirectory
	}
	store, err := read(from, password)
	if err != nil {
		return nil, err
	}
	if len(store.certs) == 0 {
		return nil, fmt.Errorf("%s has no certificate; set it to that of the authority to trust", from.source)
	}
	return certPoolOf(store.certs), nil
}

// readDirectory skips what is not a store, such as revocation lists and dangling links.
func readDirectory(dir setting, password storePassword) (all certStore, _ error) {
	entries, err := os.ReadDir(dir.value)
	if err != nil {
		return all, fmt.Errorf("%s: %w", dir.source, err)
	}
	for _, entry := range entries {
		file := dir
		file.value = filepath.Join(dir.value, entry.Name())
		if info, err := os.Stat(file.value); err != nil || !info.Mode().IsRegular() {
			continue
		}
		if store, err := readStore(file, password); err == nil {
			all.certs = append(all.certs, store.certs...)
		}
	}
	return all, nil
}

// readStore reads a file or an inline value. The content decides the format, because Java reads
// PKCS#12 even if the store's type is JKS, which is the default.
func readStore(from setting, password storePassword) (store certStore, err error) {
	content := []byte(from.value)
	if strings.HasSuffix(from.property, ".location") {
		content, err = from.readFile()
		if err != nil {
			return store, err
		}
	}
	switch text := decodeText(content); {
	case bytes.HasPrefix(content, []byte{0xfe, 0xed, 0xfe, 0xed}):
		store, err = parseJKS(content, password)
	case bytes.HasPrefix(content, []byte{0xce, 0xce, 0xce, 0xce}):
		err = errors.New("JCEKS is not supported; convert the store to PKCS12 with keytool -importkeystore")
	case strings.Contains(text, "-----BEGIN "):
		store, err = parsePEM(text)
	case bytes.HasPrefix(content, []byte{0x30}): // an ASN.1 sequence
		store, err = parsePKCS12(content, password)
	default:
		err = errors.New("it is not PEM, PKCS#12 or JKS")
	}
	if err != nil {
		return store, fmt.Errorf("%s: %w", from.source, err)
	}
	return store, nil
}

func parsePKCS12(content []byte, password storePassword) (certStore, error) {
	// The cacerts of JDK 18 and later has no password, and Java accepts any.
	for _, candidate := range []string{password.value, ""} {
		if certs, err := pkcs12.DecodeTrustStore(content, candidate); err == nil {
			return certStore{certs: certs}, nil
		}
	}
	key, first, others, err := pkcs12.DecodeChain(content, password.value)
	switch {
	case errors.Is(err, pkcs12.ErrIncorrectPassword):
		return certStore{}, password.wrong()
	case err != nil:
		return certStore{}, fmt.Errorf("cannot read it as PKCS#12 (%.100s); convert it to PEM with openssl pkcs12", err.Error())
	}
	unlock := func(storePassword) ([]byte, error) { return x509.MarshalPKCS8PrivateKey(key) }
	return certStore{certs: append([]*x509.Certificate{first}, others...), keys: []lockedKey{unlock}}, nil
}
