package subdoc

import (
	"strconv"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Lookup answers SUBDOC_GET, SUBDOC_EXISTS and SUBDOC_GET_COUNT. The result may be a part of doc.
func Lookup(op mcbp.Opcode, doc []byte, path string) ([]byte, mcbp.Status) {
	steps, status := parsePath(path)
	if status != mcbp.StatusSuccess {
		return nil, status
	}
	p, status := find(doc, steps)
	switch {
	case status != mcbp.StatusSuccess:
		return nil, status
	case !p.exists():
		return nil, mcbp.StatusSubdocPathNotFound
	case op == mcbp.OpSubdocExists:
		return nil, mcbp.StatusSuccess
	case op == mcbp.OpSubdocGetCount && doc[p.start] != '{' && doc[p.start] != '[':
		return nil, mcbp.StatusSubdocPathMismatch
	case op == mcbp.OpSubdocGetCount:
		return strconv.AppendInt(nil, int64(count(doc, p.start)), 10), mcbp.StatusSuccess
	}
	return doc[p.start:p.end], mcbp.StatusSuccess
}

// count returns the number of entries in the container that begins at i.
func count(doc []byte, i int) int {
	c := enter(doc, i)
	for c.next() {
	}
	return c.count
}
