package clientconfig

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"strings"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"golang.org/x/text/encoding/charmap"
)

func parseJKS(content []byte, password storePassword) (store certStore, _ error) {
	jks := keystore.New(keystore.WithOrderedAliases(), keystore.WithCaseExactAliases())
	// Load checks the digest after it has read all entries. Without a password, Java skips that check.
	switch err := jks.Load(bytes.NewReader(content), jksPassword(password)); {
	case err == nil:
	case !strings.Contains(err.Error(), "invalid digest"):
		return store, fmt.Errorf("the JKS store is damaged (%w); copy it again", err)
	case password.value != "":
		return store, password.wrong()
	}
	var trusted []keystore.Certificate
	for _, alias := range jks.Aliases() {
		if entry, err := jks.GetTrustedCertificateEntry(alias); err == nil {
			trusted = append(trusted, entry.Certificate)
		}
		if chain, err := jks.GetPrivateKeyEntryCertificateChain(alias); err == nil && len(chain) > 0 {
			store.certs, store.issuers = appendParsed(store.certs, chain[:1]), appendParsed(store.issuers, chain[1:])
			store.keys = append(store.keys, func(password storePassword) ([]byte, error) {
				entry, err := jks.GetPrivateKeyEntry(alias, jksPassword(password))
				if err != nil {
					return nil, password.wrong()
				}
				return entry.PrivateKey, nil
			})
		}
	}
	store.certs = appendParsed(store.certs, trusted)
	return store, nil
}

// appendParsed skips certificates that Go rejects, so that one old authority does not make a cacerts unusable.
func appendParsed(certs []*x509.Certificate, entries []keystore.Certificate) []*x509.Certificate {
	for _, entry := range entries {
		if cert, err := x509.ParseCertificate(entry.Content); err == nil {
			certs = append(certs, cert)
		}
	}
	return certs
}

// jksPassword encodes a password for package keystore, which takes each byte for a character.
func jksPassword(password storePassword) []byte {
	if latin1, err := charmap.ISO8859_1.NewEncoder().Bytes([]byte(password.value)); err == nil {
		return latin1
	}
	return []byte(password.value)
}
