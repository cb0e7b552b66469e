package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// classifyUnsent returns the class and error for a request that was never sent. The class
// indicates whether a retry can help. kgo does not export its version mismatch errors, so
// classifyUnsent checks the broker's versions itself.
func (c *Client) classifyUnsent(ctx context.Context, node int32, req wire.Tracked, err error) (Class, error) {
	key := req.Key()
	var version *wire.VersionError
	var code *kerr.Error
	err = c.RetryLogin(err)
	switch {
	case errors.Is(err, errNoProof) && errors.Is(err, kerr.UnsupportedVersion):
		// The request is a draft, and checkDrafts has found that the broker does not advertise support for it.
		return ClassUnsupported, err
	case errors.As(err, &version):
		return ClassUnsupported, c.lowVersion(version)
	case untrusted(err):
		return ClassDenied, err
	case isNetwork(err), errors.As(err, new(loginError)):
		return ClassRetriable, err
	case errors.As(err, &code):
		// The broker rejected the SASL or ApiVersions handshake.
		return c.classify(keyAPIVersions, code.Code).Class, err
	}
	v, verr := c.NodeVersions(ctx, node, false)
	if verr != nil {
		return ClassRetriable, err
	}
	negotiated := v.MaxVersion(key)
	if negotiated < 0 {
		return ClassUnsupported, c.missingRequest(node, key)
	}
	if c.minVersions != nil {
		// The request may have its own cap: transactions before TV2 need older versions.
		if low, ok := c.minVersions.LookupMaxKeyVersion(key); ok && low > min(negotiated, req.MaxVersion()) {
			return ClassUnsupported, fmt.Errorf("kgo.MinVersions requires %s v%d, which is above v%d of %s or v%d of the request: %w: %w",
				c.keyName(key), low, negotiated, brokerName(node), req.MaxVersion(), kerr.UnsupportedVersion, err)
		}
	}
	return ClassRetriable, err
}

// IsHandshakeError reports whether a request was never sent because TLS or SASL failed, in
// which case a retry cannot help. It serves code that has only the error and no [Class], such as the code that
// writes record batches or opens a lane's connections.
func IsHandshakeError(err error) bool {
	var code *kerr.Error
	if untrusted(err) {
		return true
	}
	return errors.As(err, &code) && Classify(keyAPIVersions, code.Code) == ClassDenied
}

// untrusted reports whether a connection failed because one side rejected the other's
// certificate, or does not speak TLS.
func untrusted(err error) bool {
	var (
		verification *tls.CertificateVerificationError
		header       tls.RecordHeaderError
		alert        tls.AlertError
		authority    x509.UnknownAuthorityError
		hostname     x509.HostnameError
		invalid      x509.CertificateInvalidError
	)
	return errors.As(err, &verification) || errors.As(err, &header) || errors.As(err, &alert) ||
		errors.As(err, &authority) || errors.As(err, &hostname) || errors.As(err, &invalid)
}

// isNetwork reports whether err is a network error.
func isNetwork(err error) bool {
	var ne net.Error
	return errors.As(err, &ne) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed)
}
