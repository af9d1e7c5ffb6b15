// See clouds.h.
#include "run/clouds.h"

#include <algorithm>
#include <array>
#include <cstdlib>
#include <stdexcept>

#include <httplib.h>
#include <nlohmann/json.hpp>

namespace pccl::tools {
namespace {

constexpr time_t kLongest_s = 2;
constexpr int kOk = 200, kNotFound = 404;

const std::string &body_of(const httplib::Result &answer) {
    if (!answer) throw std::runtime_error("no answer (" + httplib::to_string(answer.error()) + ")");
    if (answer->status != kOk) throw std::runtime_error("HTTP status " + std::to_string(answer->status));
    return answer->body;
}

/// https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/spot-instance-termination-notices.html
bool aws(httplib::Client &service) {
    const auto token = service.Put("/latest/api/token", {{"X-aws-ec2-metadata-token-ttl-seconds", "60"}}, "", "text/plain");
    const auto action =
        service.Get("/latest/meta-data/spot/instance-action", httplib::Headers{{"X-aws-ec2-metadata-token", body_of(token)}});
    return !(action && action->status == kNotFound) && !body_of(action).empty();
}

/// https://cloud.google.com/compute/docs/instances/create-use-spot#detect-preemption
bool gcp(httplib::Client &service) {
    const httplib::Headers headers{{"Metadata-Flavor", "Google"}};
    return body_of(service.Get("/computeMetadata/v1/instance/preempted", headers)).starts_with("TRUE");
}

/// https://learn.microsoft.com/azure/virtual-machines/linux/scheduled-events: all machines of a scale set receive an event.
bool azure(httplib::Client &service) {
    using nlohmann::json;
    const httplib::Headers headers{{"Metadata", "true"}};
    const json answer = json::parse(body_of(service.Get("/metadata/scheduledevents?api-version=2020-07-01", headers)));
    return std::ranges::any_of(answer.at("Events"), [&](const json &event) {
        if (event.at("EventType") != "Preempt" && event.at("EventType") != "Terminate") return false;
        const std::string own =
            body_of(service.Get("/metadata/instance/compute/name?api-version=2021-02-01&format=text", headers));
        return std::ranges::any_of(event.at("Resources"), [&](const json &name) { return name == own; });
    });
}

struct Cloud {
    std::string_view name;
    const char *service;
    bool (*gives_notice)(httplib::Client &service);
};
constexpr std::array kClouds{
    Cloud{"aws", "http://169.254.169.254", aws},
    Cloud{"azure", "http://169.254.169.254", azure},
    Cloud{"gcp", "http://metadata.google.internal", gcp},
};

}  // namespace

bool is_cloud(std::string_view name) { return std::ranges::find(kClouds, name, &Cloud::name) != kClouds.end(); }

bool cloud_gives_notice(std::string_view name) {
    const Cloud &cloud = *std::ranges::find(kClouds, name, &Cloud::name);
    const char *const other = std::getenv("METADATA_URL");
    const std::string address = other && *other ? other : cloud.service;
    try {
        httplib::Client service(address);
        service.set_connection_timeout(kLongest_s);
        service.set_read_timeout(kLongest_s);
        service.set_write_timeout(kLongest_s);
        return cloud.gives_notice(service);
    } catch (const std::exception &error) {
        throw std::runtime_error("the metadata service of " + std::string(name) + " at " + address + ": " + error.what());
    }
}

}  // namespace pccl::tools
