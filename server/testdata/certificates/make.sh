#!/bin/bash
# Makes the files of this directory as people do with OpenSSL 3.0. Later versions add extensions.
# Run it as `faketime 2025-01-01 bash make.sh`.
set -eu
cd "$(dirname "$0")"
days=36500
key=../keys/p256.pem
host=subjectAltName=IP:127.0.0.1

root() { # NAME KEY SUBJECT [OPTIONS]
  openssl req -x509 -key "$2" -subj "/CN=$3" -days $days -out "$1.crt" "${@:4}"
}
sign() { # NAME KEY ISSUER ISSUER'S_KEY SERIAL [OPTIONS]
  openssl req -new -key "$2" -subj "/CN=$1" |
    openssl x509 -req -CA "$3.crt" -CAkey "$4" -set_serial "$5" -days $days -out "$1.crt" "${@:6}"
}

root ca ../keys/p384.pem ca
root impostor $key ca
root self $key self -addext $host
root p521-ca ../keys/p521.pem p521-ca
sign server $key ca ../keys/p384.pem 1 -extfile <(printf '%s\n' $host extendedKeyUsage=serverAuth)
sign v1 $key ca ../keys/p384.pem 2
sign v1-revoked $key ca ../keys/p384.pem 3
sign v1-foreign $key impostor $key 4
sign v1-by-v1 $key v1 $key 5
sign sub-ca ../keys/rsa.pem ca ../keys/p384.pem 6 -extfile <(printf '%s\n' $host basicConstraints=CA:TRUE)
sign v1-by-sub-ca $key sub-ca ../keys/rsa.pem 7
sign ca-revoked $key ca ../keys/p384.pem 8 -extfile <(echo basicConstraints=CA:TRUE)
sign ca-for-servers $key ca ../keys/p384.pem 9 \
  -extfile <(printf '%s\n' basicConstraints=CA:TRUE extendedKeyUsage=serverAuth)
sign sha1 $key ca ../keys/p384.pem 10 -sha1
sign p521 ../keys/p521.pem p521-ca ../keys/p521.pem 11 -extfile <(echo $host)

# A list of version 1.
index=$(mktemp)
printf 'R\t21260101000000Z\t260101000000Z\t%s\tunknown\t/CN=%s\n' 03 v1-revoked 08 ca-revoked >"$index"
openssl ca -gencrl -cert ca.crt -keyfile ../keys/p384.pem -md sha256 -crldays $days -out ca.crl \
  -config <(printf '[ca]\ndefault_ca=own\n[own]\ndatabase=%s\n' "$index")
rm "$index"
