// Answers questions with the libraries that Ofelia uses, set up as each of its versions does.
// It reads a JSON array of questions, and writes a JSON array of answers.
package main

import (
	"encoding/json"
	"os"
	"time"

	"github.com/gobs/args"
	fork "github.com/netresearch/go-cron"
	v1 "github.com/robfig/cron"
	v3 "github.com/robfig/cron/v3"
)

type schedule interface{ Next(time.Time) time.Time }

func parse(version, text string) (schedule, error) {
	switch version {
	case "0.3":
		return v1.Parse(text)
	case "0.4":
		fields := v3.SecondOptional | v3.Minute | v3.Hour | v3.Dom | v3.Month | v3.Dow
		return v3.NewParser(fields | v3.Descriptor).Parse(text)
	}
	return fork.FullParser().Parse(text)
}

func main() {
	// Without a version, the text is a command. Otherwise the answer is the next time after each
	// given one, in Unix seconds, or null for a schedule that is refused.
	var questions []struct {
		Version, Text string
		After         []int64
	}
	if err := json.NewDecoder(os.Stdin).Decode(&questions); err != nil {
		panic(err)
	}
	answers := make([]any, len(questions))
	for i, it := range questions {
		if it.Version == "" {
			answers[i] = args.GetArgs(it.Text)
		} else if parsed, err := parse(it.Version, it.Text); err == nil {
			times := []int64{}
			for _, after := range it.After {
				times = append(times, parsed.Next(time.Unix(after, 0).UTC()).Unix())
			}
			answers[i] = times
		}
	}
	if err := json.NewEncoder(os.Stdout).Encode(answers); err != nil {
		panic(err)
	}
}
