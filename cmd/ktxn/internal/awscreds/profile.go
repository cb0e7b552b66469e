package awscreds

import (
	"cmp"
	"maps"
	"path/filepath"

	"gopkg.in/ini.v1"
)

// profile holds the settings of a profile from both of AWS's shared files.
type profile map[string]string

// readProfile returns nil if a file cannot be parsed. The SDK then reads it, or says what is wrong.
func (c *Chain) readProfile() profile {
	name := cmp.Or(c.Profile, c.Getenv("AWS_PROFILE"), c.Getenv("AWS_DEFAULT_PROFILE"), "default")
	configSections := []string{"profile " + name}
	if name == "default" {
		configSections = []string{name, "profile " + name}
	}
	p := make(profile)
	if p.merge(c.sharedFile("AWS_CONFIG_FILE", "config"), configSections...) != nil ||
		p.merge(c.sharedFile("AWS_SHARED_CREDENTIALS_FILE", "credentials"), name) != nil {
		return nil
	}
	return p
}

func (c *Chain) sharedFile(variable, name string) string {
	home := cmp.Or(c.Getenv("HOME"), c.Getenv("USERPROFILE"))
	if c.Getenv(variable) != "" || home == "" {
		return c.Getenv(variable)
	}
	return filepath.Join(home, ".aws", name)
}

// merge adds the settings in sections of a file, which need not exist.
func (p profile) merge(path string, sections ...string) error {
	file, err := ini.LoadSources(ini.LoadOptions{
		Loose: true, InsensitiveKeys: true, AllowNestedValues: true, SpaceBeforeInlineComment: true,
	}, path)
	if err != nil {
		return err
	}
	for _, section := range sections {
		settings := profile(file.Section(section).KeysHash())
		if settings.keys().isComplete() {
			delete(p, "aws_session_token") // it belongs to the keys that are replaced
		}
		maps.Copy(p, settings)
	}
	return nil
}

// needsSDK reports whether the profile stands for another identity than that of its keys.
func (p profile) needsSDK() bool {
	return cmp.Or(p["role_arn"], p["sso_session"], p["sso_start_url"]) != ""
}

func (p profile) keys() credentials {
	return credentials{AccessKeyID: p["aws_access_key_id"], SecretAccessKey: p["aws_secret_access_key"], SessionToken: p["aws_session_token"]}
}
