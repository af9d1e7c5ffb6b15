// The texts that peers compare when they join: the settings, and one line for each tensor (settings/definition.h). Pure.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "train/settings/definition.h"

namespace pccl::train {

class ModelDefinition {
public:
    /// `parameters` must outlive this object. They describe the model until set_lines() is called.
    ModelDefinition(std::string description, const std::vector<Parameter> &parameters)
        : parameters_(parameters), description_(std::move(description)),
          names_(definition_names(lines_of(parameters), parameters)) {}

    /// Returns the text of the settings.
    const std::string &description() const { return description_; }
    void add_to_description(const std::string &text) { description_ += ", " + text; }
    /// Returns the names that represent the model in the shared state. The last one has a hash of all lines.
    const std::vector<std::string> &names() const { return names_; }
    /// Returns one text for the settings and the model.
    std::string text() const { return description_ + names_.back(); }

    std::size_t line_count() const { return lines_.size(); }
    void set_lines(std::vector<std::string> lines) {
        lines_ = std::move(lines);
        names_ = definition_names(lines_, parameters_);
    }

    // These functions follow a thaw. The names change only with renew_names().

    void erase_lines(std::size_t first, std::size_t count) {
        const auto begin = lines_.begin() + static_cast<std::ptrdiff_t>(first);
        lines_.erase(begin, begin + static_cast<std::ptrdiff_t>(count));
    }
    /// Does nothing if the program has given no such line.
    void replace_line(std::size_t index, const std::string &line) {
        if (index < lines_.size()) lines_[index] = line;
    }
    void renew_names() { names_ = definition_names(lines_.empty() ? lines_of(parameters_) : lines_, parameters_); }

private:
    const std::vector<Parameter> &parameters_;
    std::string description_;
    std::vector<std::string> lines_;
    std::vector<std::string> names_;
};

}  // namespace pccl::train
