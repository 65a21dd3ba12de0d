package daemon

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha512"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// ownKeys are the daemon's settings that the operator may not set. Shearpin sets all of them itself
// except parent_identifier, which must stay unset because it makes the daemon exit when some other
// process does.
var ownKeys = []string{"root", "rbac_file", "interfaces", "stdin_listener", "parent_identifier"}

// settingTypes lists the settings that engine 8.0 knows, grouped by the type of their values. The
// types are checked because the daemon doesn't start if a value has the wrong type. Settings that
// aren't listed here are passed on unchecked, because later engines may know them.
var settingTypes = []struct {
	name string
	fits func(any) bool
	keys string
}{
	{
		"a whole number without quotes", isCount,
		`abrupt_shutdown_timeout command_time_slice connection_idle_time dcp_disconnect_when_stuck_timeout_seconds
		default_reqs_per_event file_fragment_max_chunk_size logger.buffersize logger.cyclesize logger.max_aggregated_size max_client_connection_details
		max_concurrent_authentications max_concurrent_commands_per_connection max_connections max_packet_size max_send_queue_size max_so_sndbuf_size
		prometheus.port quota_sharing_pager_concurrency_percentage quota_sharing_pager_sleep_time_ms reqs_per_event_high_priority
		reqs_per_event_low_priority reqs_per_event_med_priority scramsha_fallback_iteration_count subdoc_multi_max_paths system_connections
		tcp_keepalive_idle tcp_keepalive_interval tcp_keepalive_probes tcp_unauthenticated_user_timeout tcp_user_timeout threads verbosity`,
	},
	{
		`a whole number without quotes, or a word such as "default"`, isCountOrWord,
		`num_auxio_threads num_io_threads_per_core num_nonio_threads
		num_reader_threads num_storage_threads num_writer_threads`,
	},
	{
		"true or false without quotes", hasType[bool],
		`allow_localhost_interface breakpad.enabled clustermap_push_notifications_enabled collections_enabled
		datatype_json datatype_snappy dcp_snapshot_marker_hps_enabled dcp_snapshot_marker_purge_seqno_enabled dedupe_nmvb_maps
		enable_deprecated_bucket_autoselect external_auth_service external_auth_service_scram_support logger.console logger.unit_test
		not_locked_returns_tmpfail tracing_enabled xattr_enabled`,
	},
	{
		"a string", hasType[string],
		`audit_file breakpad.minidump_dir dcp_consumer_max_marker_version dcp_disconnect_when_stuck_name_regex deployment_model
		error_maps_dir logger.filename phosphor_config portnumber_file prometheus.family sasl_mechanisms scramsha_fallback_salt ssl_sasl_mechanisms`,
	},
	{"an object", hasType[object], `breakpad client_cert_auth logger opcode_attributes_override prometheus`},
}

func hasType[T any](value any) bool {
	_, ok := value.(T)
	return ok
}

func isCount(value any) bool {
	number, _ := value.(json.Number)
	_, err := strconv.ParseUint(string(number), 10, 64)
	return err == nil
}

func isCountOrWord(value any) bool {
	word, ok := value.(string)
	return isCount(value) || (ok && !isCount(json.Number(word)))
}

// CheckSettings returns an error if text can't be used as [Config].Settings.
func CheckSettings(text []byte) error {
	_, err := parseSettings(text)
	return err
}

func parseSettings(text []byte) (given object, err error) {
	if text == nil {
		return object{}, nil
	}
	if err = json.Unmarshal(text, new(object)); err == nil { // unlike a decoder, this refuses trailing text
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.UseNumber()
		err = decoder.Decode(&given)
	}
	if err != nil {
		return nil, fmt.Errorf("the engine settings must be a JSON object: %w", err)
	}
	if own := slices.DeleteFunc(slices.Sorted(maps.Keys(given)),
		func(key string) bool { return !slices.Contains(ownKeys, key) }); len(own) > 0 {
		return nil, fmt.Errorf("it must not set %s", strings.Join(own, ", "))
	}
	if wrong := mistyped("", given); len(wrong) > 0 {
		return nil, errors.New(strings.Join(wrong, "; "))
	}
	return given, nil
}

func mistyped(prefix string, settings object) (wrong []string) {
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		for _, kind := range settingTypes {
			if slices.Contains(strings.Fields(kind.keys), prefix+key) && !kind.fits(settings[key]) {
				wrong = append(wrong, prefix+key+" must be "+kind.name)
			}
		}
		if inner, ok := settings[key].(object); ok {
			wrong = append(wrong, mistyped(prefix+key+".", inner)...)
		}
	}
	return wrong
}

// settings returns the daemon's configuration: our defaults, overridden key by key with the
// operator's settings.
func (c *Config) settings(ctx context.Context, keeperPassword string) (object, error) {
	public, publicErr := port(ctx, "public", c.Listen, c.Certificate != "", false)
	local, localErr := port(ctx, "local", c.Local, false, true)
	ports := []object{public, local}
	var systemErr error
	if c.System != "" {
		var system object
		system, systemErr = port(ctx, "system", c.System, c.Certificate != "", true)
		ports = append(ports, system)
	}
	given, err := parseSettings(c.Settings)
	if err = cmp.Or(publicErr, localErr, systemErr, err); err != nil {
		return nil, err
	}
	const scram = "SCRAM-SHA512 SCRAM-SHA256 SCRAM-SHA1"
	started := c.readLaunch()
	settings := merge(object{
		"root": cmp.Or(started.Root, c.root()), "rbac_file": c.path(privilegesFile), "interfaces": ports,
		"logger":          object{"filename": c.path("log/memcached.log")},
		"stdin_listener":  false, // otherwise the daemon would exit at once under a service manager
		"xattr_enabled":   true,  // otherwise only users whose names begin with @ would have extended attributes
		"sasl_mechanisms": scram, "ssl_sasl_mechanisms": scram + " PLAIN", "tcp_user_timeout": 30,
		"scramsha_fallback_salt": c.fallbackSalt(keeperPassword),
	}, given)
	shareConnections(settings, started.OpenFiles)
	fitConnections(settings, started.OpenFiles)
	return settings, nil
}

func merge(defaults, given object) object {
	for key, value := range given {
		inner, nested := defaults[key].(object)
		if givenInner, ok := value.(object); nested && ok {
			value = merge(inner, givenInner)
		}
		defaults[key] = value
	}
	return defaults
}

// fallbackSalt returns the secret from which the daemon derives fake SCRAM salts for users that
// don't exist. To look real, a fake salt should survive restarts and be the same on all nodes, so
// the secret is normally derived from the cluster's password.
func (c *Config) fallbackSalt(keeperPassword string) []byte {
	secret := keeperPassword
	// The salts are public, so an attacker could use them to test guesses at the secret. If the
	// cluster's password is too short to resist that, use the random keeperPassword.
	if len(c.Passwords[0]) >= len(keeperPassword) {
		secret = c.Passwords[0]
	}
	sum := sha512.Sum512([]byte("fallback salt " + secret))
	return sum[:]
}

// SplitAddr splits an address that the daemon listens on.
func SplitAddr(addr string) (host string, port uint64, err error) {
	host, text, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, err
	}
	if port, err = strconv.ParseUint(text, 10, 16); err != nil {
		return "", 0, fmt.Errorf("%q: the port must be a number from 0 to 65535", addr)
	}
	return host, port, nil
}

// port returns the daemon's settings for one listening port. They mark the port as required, so
// that the daemon fails to start if the port is in use, instead of running without it.
func port(ctx context.Context, tag, addr string, encrypted, system bool) (object, error) {
	host, number, err := SplitAddr(addr)
	if err != nil {
		return nil, err
	}
	value := object{"tag": tag, "host": host, "port": number, "tls": encrypted, "system": system, "ipv4": "required", "ipv6": "off"}
	switch ip, err := netip.ParseAddr(cmp.Or(host, "0.0.0.0")); {
	case ip.IsUnspecified(): // both families, as for our own ports: the machine's name may only have an address in one of them
		value["host"], value["ipv6"] = "*", "optional"
		if ip.Is6() {
			value["ipv4"], value["ipv6"] = "optional", "required"
		}
	case ip.Is6(), err != nil && onlyIPv6(ctx, host):
		value["ipv4"], value["ipv6"] = "off", "required"
	}
	return value, nil
}

// onlyIPv6 reports whether a name has only IPv6 addresses. It returns false if the lookup fails,
// which the daemon then reports.
func onlyIPv6(ctx context.Context, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	all, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	return err == nil && !slices.ContainsFunc(all, func(ip netip.Addr) bool { return ip.Unmap().Is4() })
}
