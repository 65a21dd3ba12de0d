package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheAliasesAreUpToDate(t *testing.T) {
	want, err := generate("../../rebalance")
	require.NoError(t, err)
	got, err := os.ReadFile("../../rebalance/" + output)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got), "run: go generate ./rebalance")
}
