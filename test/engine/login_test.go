package engine

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"strconv"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// login authenticates with SCRAM (RFC 5802), because our engines refuse PLAIN without TLS. Package
// kv cannot do it without a HELLO.
func (p *peer) login(as kv.Credentials) {
	mechanism := []byte("SCRAM-SHA512")
	first := "n=" + as.User + ",r=" + rand.Text()
	p.send((&mcbp.Packet{Opcode: mcbp.OpSASLAuth, Key: mechanism, Value: []byte("n,," + first)}).Frame())
	challenge := string(p.until(mcbp.OpSASLAuth, true).Value())
	fields := map[string]string{}
	for field := range strings.SplitSeq(challenge, ",") {
		key, value, _ := strings.Cut(field, "=")
		fields[key] = value
	}
	salt, err := base64.StdEncoding.DecodeString(fields["s"])
	require.NoError(p.t, err, challenge)
	iterations, err := strconv.Atoi(fields["i"])
	require.NoError(p.t, err, challenge)
	salted, err := pbkdf2.Key(sha512.New, as.Password, salt, iterations, sha512.Size)
	require.NoError(p.t, err)
	sign := func(key []byte, text string) []byte {
		h := hmac.New(sha512.New, key)
		h.Write([]byte(text))
		return h.Sum(nil)
	}
	last := "c=biws,r=" + fields["r"]
	proof := sign(salted, "Client Key")
	stored := sha512.Sum512(proof)
	subtle.XORBytes(proof, proof, sign(stored[:], first+","+challenge+","+last))
	last += ",p=" + base64.StdEncoding.EncodeToString(proof)
	require.Equal(p.t, mcbp.StatusSuccess, p.ask(&mcbp.Packet{Opcode: mcbp.OpSASLStep, Key: mechanism, Value: []byte(last)}))
}
