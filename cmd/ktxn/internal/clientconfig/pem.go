package clientconfig

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

var (
	// pemSection is more lenient than encoding/pem: continued lines of a property lose their line breaks.
	pemSection = regexp.MustCompile(`(?s)-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END [A-Z0-9 ]+-----`)
	// pemEncryption matches the headers of OpenSSL's traditional encryption, with the cipher and its IV (1).
	pemEncryption = regexp.MustCompile(`^Proc-Type:4,ENCRYPTEDDEK-Info:(DES[\w-]+,[[:xdigit:]]{16}|[\w-]+,[[:xdigit:]]{32})`)
)

func parsePEM(text string) (store certStore, _ error) {
	sections := pemSection.FindAllStringSubmatch(text, -1)
	if len(sections) == 0 {
		return store, errors.New("the PEM text has no END line; in a properties file, end each line but the last with a backslash")
	}
	for _, m := range sections {
		block := &pem.Block{Type: m[1]}
		body := strings.Join(strings.Fields(strings.ReplaceAll(m[2], `\n`, "")), "")
		if headers := pemEncryption.FindStringSubmatch(body); headers != nil {
			block.Headers = map[string]string{"DEK-Info": headers[1]}
			body = body[len(headers[0]):]
		}
		var err error
		block.Bytes, err = base64.StdEncoding.DecodeString(body)
		switch {
		case err != nil:
			return store, fmt.Errorf("the %s is not valid base64; copy it again", block.Type)
		case strings.HasSuffix(block.Type, "PRIVATE KEY"):
			store.keys = append(store.keys, func(password storePassword) ([]byte, error) { return decryptKey(block, password) })
		case block.Type == "CERTIFICATE":
			cert, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return store, fmt.Errorf("certificate %d: %w", len(store.certs)+1, err)
			}
			store.certs = append(store.certs, cert)
		}
	}
	return store, nil
}
