package engineconn

import "errors"

// ErrWrongAnswer means that an answer has an unexpected type: a bug in this program, or in the data that it has stored.
var ErrWrongAnswer = errors.New("answer of the wrong type")
