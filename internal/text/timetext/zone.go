package timetext

import (
	"regexp"
	"strings"
)

// Package time can neither list the zones nor find one regardless of case, so ZoneName derives the spelling.

var (
	zoneWord = regexp.MustCompile(`[A-Za-z]+`)

	// zoneWords are the words of zone names that are not simply capitalized, by their lower case.
	zoneWords = map[string]string{}

	// zoneLinks are the zones without an area, by their lower case. Abbreviations such as EST and CET are missing on
	// purpose: they look like local time, but some have no daylight saving time, and some name several zones.
	zoneLinks = map[string]string{
		"utc": "UTC", "uct": "UTC", "gmt": "UTC", "gmt0": "UTC", "gmt+0": "UTC", "gmt-0": "UTC", "z": "UTC",
		"greenwich": "UTC", "universal": "UTC", "zulu": "UTC",

		"cuba": "America/Havana", "egypt": "Africa/Cairo", "eire": "Europe/Dublin", "gb": "Europe/London",
		"gb-eire": "Europe/London", "hongkong": "Asia/Hong_Kong", "iceland": "Atlantic/Reykjavik", "iran": "Asia/Tehran",
		"israel": "Asia/Jerusalem", "jamaica": "America/Jamaica", "japan": "Asia/Tokyo", "kwajalein": "Pacific/Kwajalein",
		"libya": "Africa/Tripoli", "navajo": "America/Denver", "nz": "Pacific/Auckland", "nz-chat": "Pacific/Chatham",
		"poland": "Europe/Warsaw", "portugal": "Europe/Lisbon", "prc": "Asia/Shanghai", "roc": "Asia/Taipei",
		"rok": "Asia/Seoul", "singapore": "Asia/Singapore", "turkey": "Europe/Istanbul", "w-su": "Europe/Moscow",

		"est5edt": "America/New_York", "cst6cdt": "America/Chicago", "mst7mdt": "America/Denver",
		"pst8pdt": "America/Los_Angeles",
	}
)

func init() {
	for word := range strings.FieldsSeq(`US GMT UTC UCT ACT NSW LHI IN of au es McMurdo DumontDUrville ComodRivadavia
		BajaNorte BajaSur EasterIsland DeNoronha`) {
		zoneWords[strings.ToLower(word)] = word
	}
}

// ZoneName returns "UTC" or the IANA name with an area for a time zone as people type it: "europe/berlin" is
// "Europe/Berlin", and "Singapore" is "Asia/Singapore". It does not check that the zone exists, and reads no file.
func ZoneName(typed string) string {
	if name, ok := zoneLinks[strings.ToLower(typed)]; ok {
		return name
	}
	if !strings.Contains(typed, "/") {
		return typed
	}
	return zoneWord.ReplaceAllStringFunc(strings.ReplaceAll(typed, " ", "_"), func(word string) string {
		lower := strings.ToLower(word)
		if spelled, ok := zoneWords[lower]; ok {
			return spelled
		}
		if word != lower && word != strings.ToUpper(word) {
			return word // a zone that is newer than zoneWords can be named exactly
		}
		return strings.ToUpper(lower[:1]) + lower[1:]
	})
}
