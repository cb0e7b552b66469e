#!/bin/sh
# Writes one throwaway key, encrypted in each way, and its certificate. Needs OpenSSL 3 and Java 25.
set -eu
cd "$(dirname "$0")"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout plain -out client.crt -subj /CN=client
encrypt() {
	name=$1
	shift
	openssl "$@" -provider default -provider legacy -in plain -passout pass:hunter2ü -out "$name.key"
}
encrypt pbes2-aes pkcs8 -topk8 -v2 aes256
encrypt pbes2-3des pkcs8 -topk8 -v2 des3
encrypt sha1-3des pkcs8 -topk8 -v1 PBE-SHA1-3DES
encrypt md5-des pkcs8 -topk8 -v1 PBE-MD5-DES
encrypt traditional-aes pkey -traditional -aes128
encrypt traditional-3des pkey -traditional -des3
cat >Encrypt.java <<'END'
void main() throws Exception {
	var key = PEMDecoder.of().decode(System.in, PrivateKey.class);
	IO.print(PEMEncoder.of().withEncryption("hunter2ü".toCharArray()).encodeToString(key));
}
END
java --enable-preview --source 25 Encrypt.java <plain | tr -d '\r' >pbes2-java.key
rm plain Encrypt.java
