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

	"github.com/ktxn/ktxn/internal/wire"
)

// classifyUnsent returns the class of a request that was never sent, and its error. The class
// says whether a retry can help. kgo does not export its errors for versions that do not
// match, so classifyUnsent asks the broker for its versions.
func (c *Client) classifyUnsent(ctx context.Context, node int32, req wire.Tracked, err error) (Class, error) {
	key := req.Key()
	var version *wire.VersionError
	var code *kerr.Error
	switch {
	case errors.As(err, &version):
		return ClassUnsupported, err
	case untrusted(err):
		return ClassDenied, err
	case isNetwork(err):
		return ClassRetriable, err
	case errors.As(err, &code):
		// The broker refused the connection, at SASL or ApiVersions.
		return c.classify(keyAPIVersions, code.Code).Class, err
	}
	v, verr := c.NodeVersions(ctx, node, false)
	if verr != nil {
		return ClassRetriable, err
	}
	negotiated := v.MaxVersion(key)
	if negotiated < 0 {
		return ClassUnsupported, fmt.Errorf("%s has no version of %s that the netclient allows (kgo.MaxVersions): %w: %w", brokerName(node), c.keyName(key), kerr.UnsupportedVersion, err)
	}
	if c.minVersions != nil {
		// A request may have a highest version itself: the old rules need old versions.
		if low, ok := c.minVersions.LookupMaxKeyVersion(key); ok && low > min(negotiated, req.MaxVersion()) {
			return ClassUnsupported, fmt.Errorf("kgo.MinVersions asks for %s v%d, which is above v%d of %s or v%d of the request: %w: %w",
				c.keyName(key), low, negotiated, brokerName(node), req.MaxVersion(), kerr.UnsupportedVersion, err)
		}
	}
	return ClassRetriable, err
}

// IsHandshakeError reports whether a request was never sent because TLS or SASL failed, so that a retry
// is of no use.
func IsHandshakeError(err error) bool {
	var code *kerr.Error
	return untrusted(err) || errors.As(err, &code) && Classify(keyAPIVersions, code.Code) == ClassDenied
}

// untrusted reports whether a connection failed because one side refused the other's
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
