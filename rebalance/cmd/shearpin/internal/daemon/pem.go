package daemon

import (
	"encoding/asn1"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// The daemon reads its certificates with OpenSSL, which refuses a whole file if one of its blocks
// is damaged. Go skips such blocks, and Shearpin also converts other encodings, so a file that
// works for the agent may not work for the daemon.

// CheckPEM returns an error if the daemon would reject the syntax of a PEM file with this content.
// It doesn't check that the file holds a valid certificate or key. Set isKey for the file with the
// private key, and leave it false for a file of certificates. The error never quotes the content.
func CheckPEM(text []byte, isKey bool) error {
	lines := strings.Split(string(text), "\n")
	for i, line := range lines {
		lines[i] = strings.TrimRight(strings.TrimPrefix(line, "\uFEFF"), " \t\r")
	}
	hasBlock := false
	for i, line := range lines {
		label, begins := strings.CutPrefix(line, "-----BEGIN ")
		label, isComplete := strings.CutSuffix(label, "-----")
		if !begins || !isComplete || strings.Contains(label, "\r") {
			continue
		}
		if err := checkBlock(label, lines[i+1:]); err != nil {
			return fmt.Errorf("the block that begins in line %d %w", i+1, err)
		}
		if isKey && strings.HasSuffix(label, "PRIVATE KEY") {
			return nil // the daemon reads no further
		}
		hasBlock = true
	}
	if !hasBlock {
		return errors.New("it must be saved as ASCII or UTF-8, with the line endings of Unix or Windows")
	}
	return nil
}

// checkBlock checks one block. The argument rest has the lines of the file after the block's first.
func checkBlock(label string, rest []string) error {
	end := slices.IndexFunc(rest, func(line string) bool { return strings.HasPrefix(line, "-----") })
	if end < 0 || rest[end] != "-----END "+label+"-----" {
		return errors.New("has no END line of its own")
	}
	body := rest[:end]
	if len(body) > 0 && strings.HasPrefix(body[0], "Proc-Type:") {
		return nil // an encrypted key, which the daemon skips among certificates
	}
	if len(body) > 0 && slices.Contains(body[1:], "") {
		return errors.New("has an empty line")
	}
	content, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(strings.Join(body, " ")), ""))
	if err == nil && label == "CERTIFICATE" {
		// Check only the certificate's outer structure. Parsing it fully would be too strict,
		// because Go refuses some certificates that OpenSSL accepts.
		_, err = asn1.Unmarshal(content, new(struct{ Signed, Algorithm, Signature asn1.RawValue }))
	}
	if err != nil || len(content) == 0 {
		return errors.New("is damaged")
	}
	return nil
}
