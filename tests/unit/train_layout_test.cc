// The distribution of parameters over fragments, and the checks of the parameters.
#include "train/state/layout.h"

#include <algorithm>
#include <string>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "unit/train_parameters.h"

namespace pccl::train {
namespace {

using testing::HasSubstr;

TEST(Layout, EveryElementHasOneFragmentAndAUniquePlace) {
    const std::vector<std::size_t> counts = {1, 700, 3, 64, 2, 2, 1000, 5};
    const auto parameters = some_parameters(counts);
    for (const auto pattern : {pcclFragmentsStrided, pcclFragmentsSequential, pcclFragmentsEven}) {
        for (std::uint32_t n = 1; n <= counts.size(); ++n) {
            Layout layout;
            ASSERT_TRUE(make_layout(parameters, pattern, n, layout));
            ASSERT_EQ(layout.fragments.size(), n);
            std::vector<std::vector<int>> seen;
            for (const std::size_t count : counts)
                seen.emplace_back(count, 0);
            std::vector<int> flat(layout.size, 0);
            for (const Fragment &fragment : layout.fragments) {
                EXPECT_GT(fragment.count, 0U) << pattern << " " << n;
                EXPECT_EQ(fragment.first % 16, 0U);
                std::size_t elements = 0;
                for (const Segment &segment : fragment.segments) {
                    for (std::size_t i = 0; i < segment.count; ++i) {
                        ++seen[segment.parameter].at(segment.first + i);
                        ++flat.at(segment.flat + i);
                    }
                    EXPECT_GE(segment.flat, fragment.first);
                    elements += segment.count;
                }
                EXPECT_EQ(elements, fragment.count);
                EXPECT_EQ(flat.at(fragment.first + fragment.count), 0) << "no spare element";
            }
            for (const auto &tensor : seen)
                EXPECT_THAT(tensor, testing::Each(1)) << pattern << " " << n;
            EXPECT_EQ(*std::ranges::max_element(flat), 1);
        }
    }
}

TEST(Layout, NamesThePlaceOfEveryElement) {
    std::vector<float> a(5), b(40), c(3);
    const std::vector<Parameter> parameters = {
        {"a", a.data(), a.size(), pcclFloat}, {"b", b.data(), b.size(), pcclFloat}, {"c", c.data(), c.size(), pcclFloat}};
    Layout layout;
    ASSERT_TRUE(make_layout(parameters, pcclFragmentsEven, 3, layout));
    for (const Fragment &fragment : layout.fragments) {
        for (const Segment &segment : fragment.segments) {
            for (std::size_t i = 0; i < segment.count; ++i) {
                const Place place = place_in(fragment, segment.flat + i - fragment.first);
                EXPECT_EQ(place.parameter, segment.parameter);
                EXPECT_EQ(place.element, segment.first + i);
            }
        }
    }
}

TEST(Layout, EvenFragmentsHaveEqualSize) {
    Layout layout;
    ASSERT_TRUE(make_layout(some_parameters({50'000, 64, 640, 10}), pcclFragmentsEven, 4, layout));
    for (const Fragment &fragment : layout.fragments)
        EXPECT_NEAR(static_cast<double>(fragment.count), 50'714 / 4.0, 4.0);
}

TEST(Layout, MoreFragmentsThanTensorsAreRefused) {
    Layout layout;
    EXPECT_THAT(make_layout(some_parameters({5, 5}), pcclFragmentsStrided, 3, layout).what(), HasSubstr("1 to 2"));
    EXPECT_THAT(make_layout(some_parameters({5, 5}), pcclFragmentsEven, 11, layout).what(), HasSubstr("1 to 10"));
    EXPECT_FALSE(make_layout(some_parameters({5, 5}), pcclFragmentsStrided, 0, layout));
}

pcclTensorInfo_t info(const char *name, void *data, std::size_t count, pcclDataType_t type = pcclFloat) {
    pcclTensorInfo_t out{};
    out.name = name;
    out.data = data;
    out.count = count;
    out.datatype = type;
    return out;
}

TEST(Parameters, RefusalNamesTheReason) {
    std::vector<float> x(100);
    const auto words = [](std::vector<pcclTensorInfo_t> infos) {
        std::vector<Parameter> out;
        return read_parameters(infos.data(), infos.size(), out).what();
    };
    EXPECT_EQ(words({info("a", x.data(), 50), info("b", x.data() + 50, 50)}), "");
    EXPECT_THAT(words({}), HasSubstr("no parameters"));
    EXPECT_THAT(words({info("a", x.data(), 51), info("b", x.data() + 50, 50)}), HasSubstr("overlap"));
    EXPECT_THAT(words({info("b", x.data() + 50, 50), info("a", x.data(), 51)}), HasSubstr("overlap"));
    EXPECT_THAT(words({info("a", x.data(), 5), info("a", x.data() + 50, 5)}), HasSubstr("name of another"));
    EXPECT_THAT(words({info("a", x.data(), 5, pcclInt32)}), HasSubstr("not of pcclFloat"));
    EXPECT_THAT(words({info("a", nullptr, 5)}), HasSubstr("data is NULL"));
    EXPECT_THAT(words({info("a", x.data(), 0)}), HasSubstr("count is 0"));
    EXPECT_THAT(words({info("", x.data(), 5)}), HasSubstr("no name"));
    auto strange = info("a", x.data(), 5);
    strange.device_type = static_cast<pcclDeviceType_t>(7);
    EXPECT_THAT(words({strange}), HasSubstr("device_type is unknown"));
    strange = info("a", x.data(), 5);
    strange.datatype = static_cast<pcclDataType_t>(256 + pcclFloat);
    EXPECT_THAT(words({strange}), HasSubstr("not of pcclFloat"));
}

}  // namespace
}  // namespace pccl::train
