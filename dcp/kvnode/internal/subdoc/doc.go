// Package subdoc finds and changes parts of a document: values at JSON paths, and extended
// attributes. It changes no more bytes than it has to, and answers with the statuses of real
// engines.
//
// Documents are expected to be valid JSON. Invalid ones cause no crash, but give undefined results.
package subdoc
