package collect

import (
	"encoding/base64"
	"encoding/json"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// minSecret is the length below which secrets are not redacted. A shorter secret would match too
// many ordinary words.
const minSecret = 6

// Hider returns a function that redacts secrets from a text, including the escaped forms that
// appear in logs and JSON. Our code never writes secrets; this catches those that people type in
// the wrong place, such as a password in the reason for a change.
func Hider(secrets []string) func(text []byte) []byte {
	var pairs []string
	// The longest come first, because one secret may be a prefix of another.
	for _, secret := range slices.SortedFunc(slices.Values(secrets), func(a, b string) int { return len(b) - len(a) }) {
		encoded, err := json.Marshal(secret)
		if len(secret) < minSecret || err != nil {
			continue
		}
		for _, form := range []string{
			secret, strings.Trim(string(encoded), `"`), strings.Trim(strconv.Quote(secret), `"`),
			url.QueryEscape(secret), url.PathEscape(secret),
			base64.StdEncoding.EncodeToString([]byte(secret)),
		} {
			pairs = append(pairs, form, "(hidden)")
		}
	}
	replacer := strings.NewReplacer(pairs...)
	return func(text []byte) []byte { return []byte(replacer.Replace(string(text))) }
}
