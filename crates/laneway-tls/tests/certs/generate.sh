#!/bin/sh
# Writes these test certificates with OpenSSL. Each .pem holds a key and its certificate. They protect nothing.
set -eu
cd "$(dirname "$0")"
ec() { openssl ecparam -genkey -name "$1"; }
# sign NAME ISSUER DAYS EXTENSIONS, with the key on standard input.
sign() {
    cat > key
    printf '%b\n' "$4" > extensions
    cp key "$1.pem"
    openssl req -new -key key -subj "/CN=$1" |
        openssl x509 -req -CA "$2.pem" -days "$3" -extfile extensions >> "$1.pem"
    rm key extensions
}
pod='subjectAltName=DNS:mq-0.mq.prod.svc'
ec prime256v1 > root.pem
certificate=$(openssl req -x509 -key root.pem -subj /CN=root -days 36500)
echo "$certificate" >> root.pem
ec prime256v1 | sign intermediate root 36500 'basicConstraints=critical,CA:true'
openssl genrsa -traditional 2048 | sign pkcs1 intermediate 36500 "$pod\nextendedKeyUsage=serverAuth,clientAuth"
ec secp384r1 | sign sec1 root 36500 "$pod"
openssl genpkey -algorithm ed25519 | sign wildcard root 36500 'subjectAltName=DNS:*.mq.prod.svc'
ec prime256v1 | sign server-only root 36500 "$pod\nextendedKeyUsage=serverAuth"
ec prime256v1 | sign expired root 0 "$pod"
ec secp521r1 | sign p521 root 36500 "$pod"
openssl pkey -in sec1.pem -aes128 -passout pass:test -out encrypted.pem
