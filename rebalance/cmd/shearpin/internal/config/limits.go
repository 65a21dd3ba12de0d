package config

import (
	"fmt"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/token"

	"github.com/shearpin/shearpin/rebalance/internal/util/boundedfile"
)

// This file checks the limits of a YAML file before it is parsed. The parser gives each entry a
// copy of its path, so its memory is the product of the entries, the depth and the keys' length.

const (
	// maxFile bounds the size of a file, in bytes.
	maxFile = 1 << 20
	// maxMarks bounds how often the bytes of [punctuation] occur. It stands in for a limit on
	// tokens, which take hundreds of bytes each, and which the lexer only returns all at once.
	maxMarks = 100_000
	// maxDepth bounds how deeply lists and mappings are nested.
	maxDepth = 32
	// maxKey bounds the length of a key, in bytes.
	maxKey = 64
	// maxEntries bounds the keys and the items of lists together. A thousand nodes need half of it.
	maxEntries = 20_000
	// maxFieldErrors is the most errors in fields with which the values are still checked.
	maxFieldErrors = 100
)

// punctuation has the bytes that can begin or end a token.
const punctuation = "\n\r-:,?[]{}#&*!|>'\"%"

// ReadYAML returns the content of a file that is within the limits of a configuration file. It is
// for callers that parse the file themselves.
func ReadYAML(path string) ([]byte, error) {
	text, err := boundedfile.Read(path, maxFile)
	if err != nil {
		return nil, err
	}
	if _, wrong := tokenise(path, text); wrong != nil {
		return nil, wrong
	}
	return text, nil
}

// tokenise returns the tokens of a file, or an error for the first limit that it exceeds.
func tokenise(file string, text []byte) (token.Tokens, Errors) {
	marks := 0
	for _, b := range text {
		if strings.IndexByte(punctuation, b) >= 0 {
			marks++
		}
	}
	if marks > maxMarks {
		return nil, Errors{{File: file, Why: fmt.Sprintf("has more than %d line breaks and punctuation marks", maxMarks)}}
	}
	tokens := lexer.Tokenize(string(text))
	var s shape
	for _, t := range tokens {
		if at, why := s.add(t); at != nil {
			return nil, Errors{{File: file, Line: at.Position.Line, Column: at.Position.Column, Why: why}}
		}
	}
	return tokens, nil
}

// shape measures a file, token by token.
type shape struct {
	brackets int
	// indents are the columns of the open blocks.
	indents []int
	entries int
	// last is the previous token that isn't a comment.
	last *token.Token
}

// add takes the next token. If a limit is exceeded, it returns where and why.
func (s *shape) add(t *token.Token) (at *token.Token, why string) {
	if t.Type == token.CommentType {
		return nil, ""
	}
	var key *token.Token
	switch {
	case t.Type == token.MappingValueType:
		key = s.last
	case s.last != nil && s.last.Type == token.MappingKeyType:
		key = t
	}
	s.nest(t)
	s.last = t
	switch {
	case key != nil && len(key.Value) > maxKey:
		return key, fmt.Sprintf("has a key of more than %d bytes", maxKey)
	case s.brackets+len(s.indents) > maxDepth:
		return t, fmt.Sprintf("is nested more than %d levels deep", maxDepth)
	case s.entries > maxEntries:
		return t, fmt.Sprintf("has more than %d keys and items of lists", maxEntries)
	}
	return nil, ""
}

// nest updates the depth and the number of entries.
func (s *shape) nest(t *token.Token) {
	switch t.Type {
	case token.SequenceStartType, token.MappingStartType:
		s.brackets++
	case token.SequenceEndType, token.MappingEndType:
		s.brackets = max(0, s.brackets-1)
	case token.CollectEntryType, token.DocumentHeaderType:
		s.entries++
	case token.SequenceEntryType, token.MappingKeyType, token.MappingValueType:
		if s.brackets > 0 { // the commas are counted there
			return
		}
		s.entries++
		column := t.Position.Column
		if t.Type == token.MappingValueType && s.last != nil {
			column = s.last.Position.Column // the key's column
		}
		s.indents = append(slices.DeleteFunc(s.indents, func(open int) bool { return open >= column }), column)
	}
}
