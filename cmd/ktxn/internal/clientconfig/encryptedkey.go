package clientconfig

import (
	"crypto/cipher"
	"crypto/des"  //nolint:gosec // to read old keys
	"crypto/md5"  //nolint:gosec // to read old keys
	"crypto/sha1" //nolint:gosec // to read old keys
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"hash"
	"slices"
	"strings"
	"unicode/utf16"

	"github.com/youmark/pkcs8"
)

// The object identifiers of PKCS#8's encryption schemes.
const (
	schemePBES2    = "1.2.840.113549.1.5.13"   // OpenSSL's default
	schemeMD5DES   = "1.2.840.113549.1.5.3"    // its default before 1.1
	schemeSHA13DES = "1.2.840.113549.1.12.1.3" // the usual choice for Java
)

// maxIterations keeps a damaged key from taking hours to decrypt.
const maxIterations = 10_000_000

var errKeyEncryption = errors.New("it is damaged, or its encryption is not supported; encrypt it again with openssl pkey -aes256")

// decryptKey returns the DER of a private key, which need not be encrypted.
func decryptKey(block *pem.Block, password storePassword) (der []byte, err error) {
	switch {
	case block.Type == "ENCRYPTED PRIVATE KEY":
		der, err = decryptPKCS8(block.Bytes, password.value)
	case block.Headers != nil:
		der, err = x509.DecryptPEMBlock(block, []byte(password.value)) //nolint:staticcheck // such keys exist, and a local file is no padding oracle
	default:
		return block.Bytes, nil
	}
	if err != nil && !errors.Is(err, x509.IncorrectPasswordError) {
		return nil, errKeyEncryption
	}
	// No scheme is authenticated, so a wrong password may yield noise. Every kind of key begins with a version.
	var key struct {
		Raw     asn1.RawContent // without the padding
		Version int
	}
	if _, err := asn1.Unmarshal(der, &key); err != nil {
		return nil, password.wrong()
	}
	return key.Raw, nil
}

// encryptedKeyInfo is PKCS#8's EncryptedPrivateKeyInfo.
type encryptedKeyInfo struct {
	Scheme pkix.AlgorithmIdentifier
	Data   []byte
}

func decryptPKCS8(der []byte, password string) ([]byte, error) {
	var info encryptedKeyInfo
	if _, err := asn1.Unmarshal(der, &info); err != nil {
		return nil, err
	}
	if info.Scheme.Algorithm.String() == schemePBES2 {
		return decryptPBES2(info, password)
	}
	return decryptLegacy(info.Scheme, info.Data, password)
}

// withoutKeyLength removes the optional key length from the parameters of PBES2. Java writes it, and
// package pkcs8 then misses the hash function after it, and reports a wrong password.
func withoutKeyLength(der []byte) ([]byte, error) {
	var params struct {
		KDF struct {
			ID     asn1.ObjectIdentifier
			Params struct {
				Salt       []byte
				Iterations int
				KeyLength  int                      `asn1:"optional"`
				Hash       pkix.AlgorithmIdentifier `asn1:"optional"`
			}
		}
		Cipher asn1.RawValue
	}
	if _, err := asn1.Unmarshal(der, &params); err != nil || params.KDF.Params.Iterations > maxIterations {
		return nil, errKeyEncryption
	}
	const pbkdf2 = "1.2.840.113549.1.5.12"
	if params.KDF.ID.String() != pbkdf2 { // scrypt, whose parameters also begin with a salt and a cost
		return der, nil
	}
	params.KDF.Params.KeyLength = 0
	return asn1.Marshal(params)
}

func decryptPBES2(info encryptedKeyInfo, password string) (_ []byte, err error) {
	info.Scheme.Parameters.FullBytes, err = withoutKeyLength(info.Scheme.Parameters.FullBytes)
	if err != nil {
		return nil, err
	}
	der, err := asn1.Marshal(info)
	if err != nil {
		return nil, err
	}
	defer func() {
		if recover() != nil { // package pkcs8 does not check the lengths of the IV and the data
			err = errKeyEncryption
		}
	}()
	key, err := pkcs8.ParsePKCS8PrivateKey(der, []byte(password))
	switch {
	case err == nil:
		return x509.MarshalPKCS8PrivateKey(key)
	case password == "", strings.Contains(err.Error(), "incorrect password"):
		return nil, x509.IncorrectPasswordError
	}
	return nil, err
}

// decryptLegacy decrypts the schemes that package pkcs8 lacks, and package pkcs12 does not export.
//
//nolint:gosec // the file dictates the algorithms
func decryptLegacy(scheme pkix.AlgorithmIdentifier, data []byte, password string) ([]byte, error) {
	var params legacyParams
	_, err := asn1.Unmarshal(scheme.Parameters.FullBytes, &params)
	if err != nil || params.Iterations < 1 || params.Iterations > maxIterations || len(data)%des.BlockSize != 0 {
		return nil, errKeyEncryption
	}
	var block cipher.Block
	var iv []byte
	switch scheme.Algorithm.String() {
	case schemeSHA13DES:
		const forKey, forIV = 1, 2
		block, err = des.NewTripleDESCipher(params.derivePKCS12(password, forKey, 24))
		iv = params.derivePKCS12(password, forIV, des.BlockSize)
	case schemeMD5DES: // RFC 8018, section 6.1
		derived := params.iterate(md5.New(), append([]byte(password), params.Salt...))
		block, err = des.NewCipher(derived[:8])
		iv = derived[8:]
	default:
		err = errKeyEncryption
	}
	if err != nil {
		return nil, err
	}
	decrypted := make([]byte, len(data))
	cipher.NewCBCDecrypter(block, iv).CryptBlocks(decrypted, data)
	return decrypted, nil
}

type legacyParams struct {
	Salt       []byte
	Iterations int
}

func (p legacyParams) iterate(h hash.Hash, data []byte) []byte {
	for range p.Iterations {
		h.Reset()
		h.Write(data)
		data = h.Sum(nil)
	}
	return data
}

// derivePKCS12 is the key derivation of RFC 7292, appendix B.2.
func (p legacyParams) derivePKCS12(password string, purpose byte, size int) (derived []byte) {
	var encoded []byte
	for _, unit := range utf16.Encode([]rune(password + "\x00")) {
		encoded = binary.BigEndian.AppendUint16(encoded, unit)
	}
	input := slices.Concat(fillBlocks(p.Salt), fillBlocks(encoded))
	for len(derived) < size {
		digest := p.iterate(sha1.New(), slices.Concat(fillBlocks([]byte{purpose}), input)) //nolint:gosec // the file dictates it
		derived = append(derived, digest...)
		addend := fillBlocks(digest)
		for block := range slices.Chunk(input, sha1.BlockSize) { // block += addend + 1
			carry := 1
			for i := range slices.Backward(block) {
				carry += int(block[i]) + int(addend[i])
				block[i], carry = byte(carry), carry>>8
			}
		}
	}
	return derived[:size]
}

// fillBlocks repeats b up to a multiple of SHA-1's block size.
func fillBlocks(b []byte) []byte {
	filled := make([]byte, (len(b)+sha1.BlockSize-1)/sha1.BlockSize*sha1.BlockSize)
	for i := range filled {
		filled[i] = b[i%len(b)]
	}
	return filled
}
