package users

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

const password = "the first password"

var reader = []cluster.Role{"data_reader:orders"}

// stored returns a list as the first release with users has stored it. Its user shop has password.
func stored(t *testing.T) (l List) {
	text, err := os.ReadFile("testdata/users.json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &l))
	return l
}

func TestAStoredUserKeepsItsPasswordDuringARotation(t *testing.T) {
	before := stored(t)
	again, err := before.edit("shop", cluster.UserEdit{Password: password, KeepOld: true})
	require.NoError(t, err)
	assert.Equal(t, before["shop"].Hashes, again["shop"].Hashes.newest(), "the same password has the same hashes")

	both, err := before.edit("shop", cluster.UserEdit{Password: "the second password", KeepOld: true})
	require.NoError(t, err)
	assert.Equal(t, []cluster.User{{Name: "shop", Roles: reader, Rotating: true}}, both.Public())
	_, err = both.edit("shop", cluster.UserEdit{Password: "the third password", KeepOld: true})
	require.ErrorContains(t, err, "drop the old one first")

	after, err := both.edit("shop", cluster.UserEdit{DropOld: true})
	require.NoError(t, err)
	assert.Equal(t, both["shop"].Hashes.SHA1.Hashes[1:], after["shop"].Hashes.SHA1.Hashes)
	assert.True(t, both["shop"].Hashes.accepts(password))
	assert.False(t, after["shop"].Hashes.accepts(password))
	assert.Equal(t, stored(t), before, "edits leave the list as it is")
}

// An engine refuses its whole file if one entry is wrong.
func TestInvalidUsersAreRefused(t *testing.T) {
	for _, c := range []struct{ name, role, password, want string }{
		{"", "data_reader:b", password, "the name"},
		{"@system", "data_reader:b", password, "the name"},
		{"a@b@c", "data_reader:b", password, "the name"},
		{"a/b", "data_reader:b", password, "the name"},
		{"a\n", "data_reader:b", password, "the name"},
		{strings.Repeat("a", 129), "data_reader:b", password, "the name"},
		{"shop", "data_reader:b", password, "already exists"},
		{"a", "data_reader", password, "NAME:BUCKET"},
		{"a", "admin:b", password, "data_writer"},
		{"a", "data_reader:a/b", password, "a/b"},
		{"a", "data_reader:b", "brief", "8 to 256"},
		{"a", "data_reader:b", "with a \x00 in it", "control characters"},
	} {
		_, err := stored(t).Add(cluster.NewUser{Name: c.name, Roles: []cluster.Role{cluster.Role(c.role)}, Password: c.password})
		require.ErrorContains(t, err, c.want, "%q", c)
		assert.NotContains(t, err.Error(), c.password)
	}
}

func TestSaltsOfKnownAndUnknownUsersLookAlike(t *testing.T) {
	h := Seeded("seed")
	for size, kind := range map[int]saltedHashes[scramKeys]{64: h.SHA512, 32: h.SHA256, 20: h.SHA1} {
		assert.Len(t, kind.Salt, size)
		assert.Equal(t, 15_000, kind.Iterations)
	}
	starts := map[string]bool{}
	for _, salt := range [][]byte{h.Plain.Salt, h.SHA512.Salt, h.SHA256.Salt, h.SHA1.Salt, Seeded("other").SHA1.Salt} {
		starts[string(salt[:16])] = true
	}
	assert.Len(t, starts, 5, "no salt is the start of another")
	assert.Equal(t, h, Seeded("seed"))
}

func TestUserListFitsInEtcd(t *testing.T) {
	l, err := List{}.Add(cluster.NewUser{Name: "shop", Roles: reader, Password: password})
	require.NoError(t, err)
	l, err = l.edit("shop", cluster.UserEdit{Password: password, KeepOld: true})
	require.NoError(t, err)
	for i := 1; i < maxUsers; i++ {
		l[fmt.Sprintf("%0128d", i)] = l["shop"]
	}
	_, err = l.edit("shop", cluster.UserEdit{Roles: reader})
	require.NoError(t, err, "all users can change their passwords at once")
	_, err = l.Add(cluster.NewUser{Name: "more", Roles: reader, Password: password})
	require.ErrorContains(t, err, "at most 500")

	var many []cluster.Role
	for i := range 5000 {
		many = append(many, cluster.Role(fmt.Sprintf("data_reader:%0100d", i)))
	}
	_, err = l.edit("shop", cluster.UserEdit{Roles: many})
	require.ErrorContains(t, err, "1 MiB")
}
