// Chooses RocksDB's CRC32C implementation at run time on x86-64. RocksDB itself chooses at compile time, so a program
// would either always use the slow table or crash on a processor without SSE 4.2. `build.sh` compiles RocksDB's
// implementation twice, under the two namespaces below.

#include "util/crc32c.h"

namespace ROCKSDB_NAMESPACE {

namespace crc32c_portable {
std::string IsFastCrc32Supported();
uint32_t Extend(uint32_t crc, const char* data, size_t length);
uint32_t Crc32cCombine(uint32_t first, uint32_t second, size_t second_length);
}  // namespace crc32c_portable

namespace crc32c_hardware {
std::string IsFastCrc32Supported();
uint32_t Extend(uint32_t crc, const char* data, size_t length);
}  // namespace crc32c_hardware

namespace crc32c {

static bool HasInstructions() { return __builtin_cpu_supports("sse4.2") && __builtin_cpu_supports("pclmul"); }

std::string IsFastCrc32Supported() {
  return HasInstructions() ? crc32c_hardware::IsFastCrc32Supported() : crc32c_portable::IsFastCrc32Supported();
}

uint32_t Extend(uint32_t crc, const char* data, size_t length) {
  return HasInstructions() ? crc32c_hardware::Extend(crc, data, length) : crc32c_portable::Extend(crc, data, length);
}

uint32_t Crc32cCombine(uint32_t first, uint32_t second, size_t second_length) {
  return crc32c_portable::Crc32cCombine(first, second, second_length);
}

}  // namespace crc32c
}  // namespace ROCKSDB_NAMESPACE
